//! `leasehold top`: who holds what, again and again on one screen, those in trouble first.

mod keys;

use std::collections::HashMap;
use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use leasehold::{BackendContext, HoldMode, Holder, Holders, Inspection, LeaseClient, LeaseName, Token};

use crate::context::connect::Target;
use crate::output::duration::{is_endless, parse_positive, show};
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::progress::{LISTING, with_progress_if};
use crate::output::show::{aligned, millis, rfc3339, unix_now};
use crate::output::stdout::write;
use crate::output::text::{plain, plain_lines, shortened, width};
use keys::Keys;

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Filter by name prefix
    #[arg(value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// Poll interval
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, default_value = "1s")]
    every: Duration,
}

pub(crate) fn run(target: Target<'_>, args: &TopArgs) -> Result<Ending, Failure> {
    target.session(async |client, context| {
        let Some(keys) = std::io::stdout().is_terminal().then(Keys::open).flatten() else {
            return follow(client, context, args).await;
        };
        tokio::select! {
            ended = follow(client, context, args) => ended,
            () = keys.quit() => Ok(Exit::Ok.into()),
        }
    })
}

/// Draws until nobody looks any more; once, where that is no terminal.
async fn follow(client: &LeaseClient, context: &BackendContext, args: &TopArgs) -> Result<Ending, Failure> {
    let is_terminal = std::io::stdout().is_terminal();
    let mut seen = Sights::default();
    let mut last: Option<String> = None;
    loop {
        let taken =
            with_progress_if(last.is_none(), context, LISTING, client.list_holders(&args.prefix)).await;
        let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok();
        let size = size.map(|size| (usize::from(size.ws_row), usize::from(size.ws_col)));
        let size = size.filter(|(rows, columns)| *rows > 0 && *columns > 0).unwrap_or((24, 80));
        let text = match taken {
            Ok(taken) => {
                let text = page(&mut seen, &taken, client.profile().name, is_terminal.then_some(size.1));
                last = Some(text.clone());
                text
            }
            // What was seen last, and that it is old.
            Err(e) => match &last {
                Some(last) => format!("the store does not respond: {}\n{last}", plain_lines(&e.to_string())),
                None => return Err(e.into()),
            },
        };
        if !is_terminal {
            write(&text)?;
            return Ok(Exit::Ok.into());
        }
        if !write(frame(&text, size))? {
            return Ok(Exit::Ok.into());
        }
        context.sleep(args.every).await;
    }
}

/// What the looks so far have shown of each holder.
type Sights = HashMap<(LeaseName, Option<String>), Sight>;

struct Sight {
    token: Token,
    /// The most that it was seen to have left: about its ttl.
    most: Duration,
    /// When it was to end at the first look, since 1970.
    end: Duration,
}

/// How a lease stands, the worst last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    /// It is renewed in time, as far as the store shows that.
    Fine,
    /// No renewal was seen yet, and no store tells the ttl: its holder may be frozen.
    Held,
    /// Nobody holds the name, and it stays taken.
    Kept,
    /// More than half of its time is gone: a renewal is missing.
    Late,
    /// More than three quarters are.
    AtRisk,
}

impl Health {
    fn of(left: Duration, end: Duration, sight: &Sight) -> Self {
        let renewed = sight.end.saturating_add(sight.most / 8);
        // A renewal every third of the ttl leaves two thirds, and puts the end off by a third.
        if left < sight.most / 4 {
            Health::AtRisk
        } else if left < sight.most / 2 {
            Health::Late
        } else if end > renewed && !left.is_zero() {
            Health::Fine
        } else {
            Health::Held
        }
    }

    fn word(self) -> &'static str {
        match self {
            Health::Fine => "ok",
            Health::Held => "held",
            Health::Kept => "kept",
            Health::Late => "late",
            Health::AtRisk => "AT RISK",
        }
    }
}

/// A line that tells how many there are of each, and the table.
fn page(seen: &mut Sights, taken: &[Holders], store: &str, columns: Option<usize>) -> String {
    type Row<'a> = (Health, &'a Holders, Result<&'a Holder, &'a Inspection>);
    let mut rows: Vec<Row<'_>> = Vec::new();
    let clock = unix_now();
    let mut now = Sights::new();
    for name in taken {
        rows.extend(name.kept().map(|kept| (Health::Kept, name, Err(kept))));
        for holder in &name.holders {
            let (view, left) = (&holder.view, holder.view.remaining.unwrap_or_default());
            let end = clock.saturating_add(left);
            // Readers share a token.
            let key =
                (holder.lease.clone(), (holder.mode == HoldMode::Shared).then(|| view.fingerprint.clone()));
            let before = seen.get(&key).filter(|before| before.token == view.token);
            let (most, first_end) = before.map_or((left, end), |before| (before.most.max(left), before.end));
            let sight = Sight { token: view.token, most, end: first_end };
            rows.push((Health::of(left, end, &sight), name, Ok(holder)));
            now.insert(key, sight);
        }
    }
    let is_first = seen.is_empty();
    *seen = now;
    rows.sort_by(|(a, one, _), (b, other, _)| b.cmp(a).then_with(|| one.name.cmp(&other.name)));
    let count = |health| rows.iter().filter(|(of, ..)| *of == health).count();
    let kept = count(Health::Kept);
    let mut head = format!("{}  {store}: {} held, {kept} kept", rfc3339(millis(clock)), rows.len() - kept);
    // What nobody knows is not said to be none.
    let waiting = |row: &Row<'_>| row.2.map_or_else(|kept| kept.waiting, |holder| holder.waiting);
    // Each holder of a name shows the same waiters.
    let by_name: HashMap<_, _> = rows.iter().filter_map(|row| Some((&row.1.name, waiting(row)?))).collect();
    if !by_name.is_empty() {
        let waiting: u64 = by_name.values().sum();
        head.push_str(&format!(", {waiting} waiting"));
    }
    if !is_first {
        head.push_str(&format!(", {} late, {} at risk", count(Health::Late), count(Health::AtRisk)));
    }
    head.push('\n');
    let titles = ["HEALTH", "NAME", "OWNER", "HOLDER", "AGE", "LEFT", "WAITING", "MODE"].map(str::to_owned);
    let dash = || "-".to_owned();
    let cells = |row: &Row<'_>| {
        let (health, name, of) = *row;
        let holder = of.ok().map(|holder| &holder.view);
        let since = holder.and_then(|holder| holder.acquired_unix_ms).map(Duration::from_millis);
        let left = of.map_or_else(|kept| kept.free_in, |holder| holder.view.remaining);
        vec![
            health.word().to_owned(),
            name.name.to_string(),
            holder
                .map(|holder| holder.info.label())
                .filter(|label| !label.is_empty())
                .unwrap_or("-")
                .to_owned(),
            holder.map_or_else(dash, |holder| format!("#{}", holder.fingerprint)),
            since.map_or_else(dash, |since| show(clock.saturating_sub(since))),
            left.map_or_else(dash, |left| if is_endless(left) { "forever".to_owned() } else { show(left) }),
            waiting(row).map_or_else(dash, |waiting| waiting.to_string()),
            of.ok().map_or_else(dash, crate::output::show::mode),
        ]
    };
    let mut table: Vec<Vec<String>> = [Vec::from(titles)].into_iter().chain(rows.iter().map(cells)).collect();
    if let Some(columns) = columns {
        narrow(&mut table, columns);
    }
    head + &aligned(&table)
}

/// Shortens names and owners until the columns after them fit the screen.
fn narrow(table: &mut [Vec<String>], columns: usize) {
    const NAME: usize = 1;
    const OWNER: usize = 2;
    const WIDTH_MIN: usize = 8;
    let widest = |column: usize| table.iter().map(|row| width(&plain(&row[column]))).max().unwrap_or(0);
    let (name, owner) = (widest(NAME), widest(OWNER));
    let all = (0..table[0].len()).map(|column| widest(column) + 2).sum::<usize>() - 2;
    let room = columns.saturating_sub(all - name - owner);
    let owner = owner.min(room.saturating_sub(name).max(room / 3).max(WIDTH_MIN));
    let name = room.saturating_sub(owner).max(WIDTH_MIN);
    for row in table {
        for (column, wanted) in [(NAME, name), (OWNER, owner)] {
            row[column] = shortened(&plain(&row[column]), wanted).into_owned();
        }
    }
}

/// The text over what stood there before, line by line, so that nothing flickers; cut to the screen.
fn frame(text: &str, (rows, columns): (usize, usize)) -> String {
    // Letters may be two columns wide: the terminal cuts off what is too long for its line, and moves no other one.
    const TOP_LEFT: &str = "\x1b[?7l\x1b[H";
    const CLEAR_LINE: &str = "\x1b[K";
    const CLEAR_BELOW: &str = "\x1b[J\x1b[?7h";
    // The last row stays free: a line break there would move all others.
    let lines = text.lines().take(rows - 1);
    // Cleared before: behind a full line the cursor stands on its last letter.
    let cut =
        |line: &str| CLEAR_LINE.chars().chain(line.chars().take(columns)).chain(['\n']).collect::<String>();
    format!("{TOP_LEFT}{}{CLEAR_BELOW}", lines.map(cut).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold::{HolderView, OwnerId};

    const S: Duration = Duration::from_secs(1);

    fn taken(name: &str, token: u64, remaining: u32) -> Holders {
        let mut seen = Inspection::free(name.parse().expect("legal"));
        let mut holder = HolderView::new(&OwnerId::random(), Token::new(token).expect("legal"));
        holder.remaining = Some(S * remaining);
        seen.holders.push(holder);
        seen.into()
    }

    #[test]
    fn those_in_trouble_stand_first() {
        let mut seen = Sights::default();
        let first = page(&mut seen, &[taken("a", 1, 20), taken("b", 1, 30), taken("c", 1, 30)], "test", None);
        assert!(first.contains("test: 3 held, 0 kept\n"), "one look cannot tell who is late: {first}");
        let mut kept = Inspection::free("k".parse().expect("legal"));
        kept.free_in = Some(S);
        let now = [taken("a", 1, 30), taken("b", 1, 14), taken("c", 1, 7), taken("d", 1, 3), kept.into()];
        let text = page(&mut seen, &now, "test", None);
        assert!(text.contains("test: 4 held, 1 kept, 1 late, 1 at risk\n"), "{text}");
        let rows: Vec<String> = text
            .lines()
            .skip(2)
            .map(|line| {
                line.split("  ").filter(|cell| !cell.is_empty()).take(2).collect::<Vec<_>>().join(":")
            })
            .map(|row| row.replace(' ', ""))
            .collect();
        assert_eq!(rows, ["ATRISK:c", "late:b", "kept:k", "held:d", "ok:a"]);
        // Another holder has its own time.
        assert!(page(&mut seen, &[taken("c", 2, 7)], "test", None).contains("1 held, 0 kept, 0 late"));
    }

    #[test]
    fn long_names_push_no_column_off_the_screen() {
        let long = |end: &str| taken(&format!("{}{end}", "jobs/".repeat(20)), 1, 20);
        let text = page(&mut Sights::default(), &[long("eu"), long("us")], "test", Some(80));
        assert!(text.lines().all(|line| width(line) <= 80), "{text}");
        assert!(
            ["/eu ", "/us ", "LEFT", "20.0s", "WAITING"].iter().all(|part| text.contains(part)),
            "{text}"
        );
    }

    #[test]
    fn a_frame_fits_the_screen() {
        let text = "first line\nsecond\nthird\n";
        let shown = "\x1b[?7l\x1b[H\x1b[Kfirst\n\x1b[Ksecon\n\x1b[J\x1b[?7h";
        assert_eq!(frame(text, (3, 5)), shown);
    }
}
