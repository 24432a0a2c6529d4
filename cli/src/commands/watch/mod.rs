//! `leasehold watch`: a line for every change, as long as somebody reads them.
//!
//! The list is read again and again, and compared with the one before. [`brief`] adds the leases that no list has shown.

mod brief;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use leasehold::backend::LastGrant;
use leasehold::{BackendContext, BackendError, HolderView, Inspection, LeaseClient, LeaseName, Token};
use serde_json::json;

use crate::context::connect::Target;
use crate::output::duration::parse_positive;
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::format::StreamOutput;
use crate::output::progress::{LISTING, with_progress_if};
use crate::output::report::write_line;
use crate::output::show::{holder_json, millis, rfc3339, unix_now};
use crate::output::stdout::write;
use brief::{BriefLeases, Grants, Taken};

#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Filter by name prefix
    #[arg(value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// Poll interval
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, default_value = "1s")]
    every: Duration,
    /// Output format
    #[arg(short = 'o', long, value_enum, default_value = "text")]
    output: StreamOutput,
}

/// The grants come first, so that one which the list lacks has ended. A migration's are read again at the start, because only the list
/// connects to its stores.
async fn look(client: &LeaseClient, prefix: &str, is_first: bool) -> Result<(Grants, Taken), BackendError> {
    let mut grants = Grants::read(client, prefix).await?;
    let taken = client.taken(prefix).await?;
    if is_first && client.backend().facets().serving.is_some() {
        grants = Grants::read(client, prefix).await?;
    }
    Ok((grants, taken.into_iter().map(|seen| (seen.name.clone(), seen)).collect()))
}

pub(crate) fn run(target: Target<'_>, args: &WatchArgs) -> Result<Ending, Failure> {
    target.session(async |client, context| watch(client, context, args).await)
}

/// Looks again and again. A store that does not answer for a while is waited for; the first look must succeed.
async fn watch(client: &LeaseClient, context: &BackendContext, args: &WatchArgs) -> Result<Ending, Failure> {
    let mut before: Option<Taken> = None;
    let (mut is_away, mut brief) = (false, BriefLeases::default());
    loop {
        let looking = look(client, &args.prefix, before.is_none());
        match with_progress_if(before.is_none(), context, LISTING, looking).await {
            Ok((grants, now)) => {
                if std::mem::take(&mut is_away) {
                    write_line("leasehold: the store responds again");
                }
                let brief = brief.among(grants, before.as_ref(), &now);
                if !tell(&changes(before.as_ref(), &brief, &now), args.output)? {
                    return Ok(Exit::Ok.into());
                }
                before = Some(now);
            }
            Err(e) if before.is_none() => return Err(e.into()),
            Err(e) => {
                if !std::mem::replace(&mut is_away, true) {
                    write_line(&format!(
                        "leasehold: changes are not seen until the store responds again: {e}"
                    ));
                }
            }
        }
        context.sleep(args.every).await;
    }
}

/// What has become of a name.
#[derive(Clone, Copy, Debug)]
struct Change<'a> {
    /// `held` at the first look, then `granted` and `ended`; `kept` for a name that stays taken by nobody, and `free`
    /// after that; `brief` for a lease that was granted and has ended since the previous look.
    event: &'static str,
    name: &'a LeaseName,
    holder: Option<&'a HolderView>,
    token: Option<Token>,
    free_in: Option<Duration>,
}

/// The changes between two looks, by name; of one name the ends first.
fn changes<'a>(before: Option<&'a Taken>, brief: &'a [LastGrant], now: &'a Taken) -> Vec<Change<'a>> {
    let nothing: &[HolderView] = &[];
    let holders = |taken: Option<&'a Taken>, name: &LeaseName| {
        taken.and_then(|taken| taken.get(name)).map_or(nothing, |seen: &'a Inspection| &seen.holders[..])
    };
    let is_kept = |taken: Option<&'a Taken>, name: &LeaseName| {
        taken.and_then(|taken| taken.get(name)).is_some_and(|seen: &Inspection| seen.holders.is_empty())
    };
    let is_among = |holder: &HolderView, others: &[HolderView]| {
        others.iter().any(|other| (other.token, &other.fingerprint) == (holder.token, &holder.fingerprint))
    };
    let mut names: Vec<&LeaseName> = before.into_iter().flat_map(Taken::keys).chain(now.keys()).collect();
    let brief: BTreeMap<_, _> = brief.iter().map(|grant| (&grant.name, grant.token)).collect();
    names.extend(brief.keys());
    names.sort_unstable();
    names.dedup();
    let mut found = Vec::new();
    for name in names {
        let (old, new) = (holders(before, name), holders(Some(now), name));
        let free_in = now.get(name).and_then(|seen| seen.free_in);
        let mut add = |event, holder: Option<&'a HolderView>| {
            let token = if event == "brief" { brief[name] } else { holder.map(|holder| holder.token) };
            found.push(Change { event, name, holder, token, free_in });
        };
        old.iter().filter(|holder| !is_among(holder, new)).for_each(|holder| add("ended", Some(holder)));
        if brief.contains_key(name) {
            add("brief", None);
        }
        match (is_kept(before, name), is_kept(Some(now), name)) {
            (false, true) => add("kept", None),
            (true, false) if new.is_empty() => add("free", None),
            _ => {}
        }
        let event = if before.is_none() { "held" } else { "granted" };
        new.iter().filter(|holder| !is_among(holder, old)).for_each(|holder| add(event, Some(holder)));
    }
    found
}

/// Writes the changes. Whether anybody reads them.
fn tell(changes: &[Change<'_>], output: StreamOutput) -> Result<bool, Failure> {
    let at = rfc3339(millis(unix_now()));
    let text: String = changes.iter().map(|change| line(change, &at, output)).collect();
    write(&*crate::output::text::plain_lines(&text))
}

fn line(change: &Change<'_>, at: &str, output: StreamOutput) -> String {
    let Change { event, name, holder, token, free_in } = change;
    if output == StreamOutput::Json {
        let line = json!({
            "at": at,
            "event": event,
            "name": name.as_str(),
            "holder": holder.map(holder_json),
            "token": token.map(|token| token.to_string()),
            "free_in_ms": free_in.map(millis),
        });
        return format!("{line}\n");
    }
    let unseen = || token.map(|token| format!("  {:<8}  {token}", "-")).unwrap_or_default();
    let who = holder.map_or_else(unseen, |holder| {
        let label = holder.info.label();
        format!("  {}  {}  {label}", holder.fingerprint, holder.token)
    });
    let name = crate::output::text::pasteable(name.as_str());
    format!("{}\n", format!("{at}  {event:<7}  {name}{who}").trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold::backend::OwnerId;

    fn taken(names: &[(&str, Option<&HolderView>)]) -> Taken {
        let one = |(name, holder): &(&str, Option<&HolderView>)| {
            let mut seen = Inspection::free(name.parse().expect("legal"));
            seen.holders.extend(holder.cloned());
            seen.free_in = Some(Duration::from_secs(9));
            (seen.name.clone(), seen)
        };
        names.iter().map(one).collect()
    }

    #[test]
    fn changes_by_table() {
        let holder = |token| HolderView::new(&OwnerId::random(), Token::new(token).expect("legal"));
        let (a, b) = (holder(1), holder(2));
        let events = |before: Option<&Taken>, now: &Taken| -> Vec<String> {
            let shown = |change: &Change<'_>| format!("{} {}", change.event, change.name);
            changes(before, &[], now).iter().map(shown).collect()
        };
        let first = taken(&[("x", Some(&a)), ("y", None)]);
        assert_eq!(events(None, &first), ["held x", "kept y"]);
        assert!(events(Some(&first), &first).is_empty());
        let second = taken(&[("x", Some(&b)), ("z", Some(&a))]);
        assert_eq!(events(Some(&first), &second), ["ended x", "granted x", "free y", "granted z"]);
        assert_eq!(events(Some(&second), &taken(&[("x", None)])), ["ended x", "kept x", "ended z"]);
        assert_eq!(events(Some(&taken(&[("x", None)])), &first), ["granted x", "kept y"]);
    }

    #[test]
    fn a_line_is_one_line_and_names_the_token_whole() {
        let holder = HolderView::new(&OwnerId::random(), Token::LAST);
        let name: LeaseName = "a \"b\"".parse().expect("legal");
        let change = Change {
            event: "granted",
            name: &name,
            holder: Some(&holder),
            token: Some(holder.token),
            free_in: None,
        };
        let text = line(&change, "now", StreamOutput::Text);
        assert_eq!(text, format!("now  granted  a \"b\"  {}  {}\n", holder.fingerprint, Token::LAST));
        let json: serde_json::Value =
            serde_json::from_str(&line(&change, "now", StreamOutput::Json)).expect("one object");
        assert_eq!(json["holder"]["token"], Token::LAST.to_string());
        assert_eq!(json["name"], name.as_str());
    }
}
