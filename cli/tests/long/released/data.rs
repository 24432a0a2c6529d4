//! What one version stores, the other reads: epochs, marks, fenced values, kept names, steps and history.

use leasehold::{Fenced, Token};

use super::{Client, LABEL, RELEASED, SOON, assert_includes};

/// The key of a fenced value that has every byte from 0 to 255.
const KEY: &str = "a/ключ";
/// Its second step fails until the file `$1.repaired` exists.
const STEPS: &str = r#""$PROGRAM" step -o "$1/batch" first -- sh -c 'echo ran >>"$0.first"; echo output' "$1" &&
    "$PROGRAM" step "$1/batch" second -- test -e "$1.repaired""#;

/// Returns the token with which `writer` stored the value of `PREFIX/values`.
pub(super) fn is_read(writer: &Client<'_>, reader: &Client<'_>, prefix: &str) -> u64 {
    let names = ["released", "unused", "mark", "values", "kept", "batch", "recorded"];
    let [released, unused, mark, values, kept, batch, recorded] =
        &names.map(|name| format!("{prefix}/{name}"));
    let steps = ["run", "--steps", "today", batch, "sh", "-c", STEPS, "sh", prefix];
    let file = format!("{prefix}.jsonl");
    // Without a table, `auto` is a local file for each store, which the release does not look for.
    let shares_auto =
        writer.version == RELEASED || matches!(writer.store(), "sqlite" | "postgres" | "advisory");
    let histories: &[&str] = if shares_auto { &[&file, "auto"] } else { &[&file] };

    writer.ok(&["epoch", "raise"]);
    let token = writer.token(&[], released);
    writer.ok(&["fence", mark, "--token", &token.to_string()]);
    put_value(writer, values, token);
    writer.exits(1, &steps);
    for &history in histories {
        writer.token(&["--history", history, "--owner", LABEL], recorded);
    }
    // Last, because it expires.
    writer.token(&["--min-hold", "30s"], kept);

    reader.exits(75, &["run", "-n", kept, "true"]);
    let [own, seen] = [writer, reader].map(|client| client.json(&["inspect", kept, "-o", "json"]));
    assert_eq!(seen["holders"], own["holders"]);
    assert!(seen["free_in_ms"].as_u64().is_some_and(|ms| ms > 0), "{seen}");
    assert!(reader.token(&[], released) > token && reader.token(&[], unused) > token);
    for name in [mark, values] {
        reader.exits(76, &["fence", name, "--token", &(token - 1).to_string()]);
        reader.ok(&["fence", name, "--token", &token.to_string()]);
    }
    assert_value(reader, values, token);

    std::fs::write(reader.bench.path(&format!("{prefix}.repaired")), "").expect("written");
    assert_eq!(reader.ok(&steps).stdout, "output\n");
    assert_eq!(reader.bench.written(&format!("{prefix}.first")), "ran", "a finished step ran again");
    for &history in histories {
        continues_the_history(writer, reader, recorded, history);
    }

    reader.ok(&["epoch", "raise"]);
    let raised = reader.token(&[], released);
    let epoch = |token| Token::new(token).expect("a token").epoch();
    assert!(epoch(raised) > epoch(token) && epoch(token) > 0, "{token}, then {raised}");
    reader.ok(&["fence", mark, "--token", &raised.to_string()]);
    writer.exits(76, &["fence", mark, "--token", &token.to_string()]);
    assert!(writer.token(&[], released) > raised);
    token
}

fn continues_the_history(writer: &Client<'_>, reader: &Client<'_>, name: &str, history: &str) {
    let holds =
        |client: &Client<'_>| client.json(&["history", name, "-f", history, "--json"])["holds"].take();
    let written = holds(writer)[0].take();
    assert_eq!((&written["label"], &written["end"]), (&LABEL.into(), &"released".into()));
    let token = reader.token(&["--history", history], name);
    let read = holds(reader);
    match writer.version {
        RELEASED => assert_includes(&read[0], &written),
        _ => assert_includes(&written, &read[0]),
    }
    assert_eq!(read[1]["token"], token.to_string(), "{read}");
}

/// The CLI cannot store a value, so this uses the library of the client's version.
fn put_value(client: &Client<'_>, name: &str, token: u64) {
    if client.version == RELEASED {
        let put = Client { program: client.program.with_file_name("put"), ..client.clone() };
        put.ok(&[&client.url, name, KEY, &token.to_string()]);
        return;
    }
    let (name, token) = (name.parse().expect("a name"), Token::new(token).expect("a token"));
    let put =
        with_values(client, async |values| values.put(&name, KEY, &Vec::from_iter(0..=255), token).await);
    assert_eq!(put.expect("answered"), Fenced::Accepted);
}

/// Reads the value of `name` with the current library.
pub(super) fn assert_value(client: &Client<'_>, name: &str, token: u64) {
    let stored = with_values(client, async |values| values.get(&name.parse().expect("a name"), KEY).await);
    let stored = stored.expect("answered").expect("the value is there");
    assert_eq!((stored.value, stored.token.get()), ((0..=255).collect(), token));
}

fn with_values<T>(client: &Client<'_>, act: impl AsyncFnOnce(&dyn leasehold_core::FencedStore) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = leasehold::client(&client.url).await.expect("connected");
        let result = act(client.backend().facets().fenced.expect("fenced values")).await;
        client.shutdown(SOON).await;
        result
    })
}
