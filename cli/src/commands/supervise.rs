//! `leasehold supervise`: watches over holders by a file of rules.
//!
//! ```toml
//! every = "5s"
//!
//! [[rule]]
//! prefix = "jobs/"
//! progress_within = "10m"
//! ask = "1m"
//! force = true
//! ```

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use leasehold::{BackendContext, Happening, LeaseClient, Notice, Rule, Supervisor};
use serde::Deserialize;
use serde_json::json;

use crate::context::connect::{Target, with_client};
use crate::context::history::Recording;
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::format::StreamOutput;
use crate::output::progress::{LISTING, with_progress_if};
use crate::output::report::write_line;
use crate::output::show::{holder_json, millis, rfc3339, unix_now, who};
use crate::output::stdout::write;

#[derive(Debug, Args)]
pub(crate) struct SuperviseArgs {
    /// Rules file in TOML, at most 1 MiB
    #[arg(value_name = "RULES")]
    rules: PathBuf,
    /// Supervisor name, reported to holders [default: user@host]
    #[arg(long, value_name = "TEXT")]
    by: Option<String>,
    /// Output format
    #[arg(short = 'o', long, value_enum, default_value = "text")]
    output: StreamOutput,
}

pub(crate) fn run(target: Target<'_>, args: &SuperviseArgs) -> Result<Ending, Failure> {
    let invalid = |why| Failure::config(format_args!("{}: {why}", args.rules.display()));
    let (rules, every) = read(&args.rules).map_err(invalid)?;
    let store = target.resolve()?;
    with_client(&store, target, async |client, context| {
        watch(client, &store.url, context, rules, every, args).await
    })
}

async fn watch(
    client: &LeaseClient,
    url: &leasehold::StoreUrl,
    context: &BackendContext,
    rules: Vec<Rule>,
    every: Duration,
    args: &SuperviseArgs,
) -> Result<Ending, Failure> {
    let by = args.by.clone().unwrap_or_else(who);
    let supervisor = Supervisor::new(client, by.clone(), rules);
    let supervisor =
        supervisor.map_err(|e| Failure::config(format_args!("{}: {e}", args.rules.display())))?;
    let mut supervisor = supervisor.every(every);
    // The first look must succeed; later ones are waited for.
    let (mut has_looked, mut is_away) = (false, false);
    loop {
        match with_progress_if(!has_looked, context, LISTING, supervisor.next()).await {
            Ok(notices) => {
                has_looked = true;
                if std::mem::take(&mut is_away) {
                    write_line("leasehold: the store responds again");
                }
                let text: String = notices.iter().map(|notice| line(notice, args.output)).collect();
                let is_read = write(&*crate::output::text::plain_lines(&text))?;
                for notice in notices.iter().filter(|notice| matches!(notice.what, Happening::Forced { .. }))
                {
                    let holder = (&notice.name, notice.mode, &notice.holder);
                    Recording::default().note_forced(client, url, [holder], &by, &notice.what.detail()).await;
                }
                if !is_read {
                    return Ok(Exit::Ok.into());
                }
            }
            Err(e) if !has_looked => return Err(e.into()),
            Err(e) => {
                if !std::mem::replace(&mut is_away, true) {
                    write_line(&format!("leasehold: supervision is paused until the store responds: {e}"));
                }
            }
        }
    }
}

fn line(notice: &Notice, output: StreamOutput) -> String {
    let (at, event, detail) = (rfc3339(millis(unix_now())), notice.what.word(), notice.what.detail());
    let Notice { name, mode, holder, .. } = notice;
    let (given, mode) = (name.given(), mode.word());
    if output == StreamOutput::Json {
        let line = json!({
            "at": at,
            "event": event,
            "name": name.as_str(),
            "given_name": given.as_str(),
            "mode": mode,
            "holder": holder_json(holder),
            "detail": detail,
        });
        return format!("{line}\n");
    }
    let who = format!("{}  {}  {}", holder.fingerprint, holder.token, holder.info.label());
    let given = crate::output::text::pasteable(given.as_str());
    format!("{}\n", format!("{at}  {event:<7}  {given}  {mode}  {who}  {detail}").trim_end())
}

/// A duration as the command line takes it. A bare number is in seconds.
#[derive(Debug, Deserialize)]
#[serde(try_from = "toml::Value")]
struct Time(Duration);

impl TryFrom<toml::Value> for Time {
    type Error = String;

    fn try_from(value: toml::Value) -> Result<Self, String> {
        let text = match value {
            toml::Value::String(text) => text,
            toml::Value::Integer(seconds) => seconds.to_string(),
            toml::Value::Float(seconds) => seconds.to_string(),
            _ => return Err("expected a duration such as \"90s\"".to_owned()),
        };
        crate::output::duration::parse(&text).map(Time)
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    every: Option<Time>,
    #[serde(default, rename = "rule")]
    rules: Vec<Written>,
}

/// A rule as it is written: see [`Rule`] for what each line means.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    prefix: String,
    renewed_within: Option<Time>,
    progress_within: Option<Time>,
    held_at_most: Option<Time>,
    waits_at_most: Option<Time>,
    grants_at_most: Option<u32>,
    grants_within: Option<Time>,
    ill_after: Option<Time>,
    well_after: Option<Time>,
    ask: Option<Time>,
    #[serde(default)]
    force: bool,
    keep_for: Option<Time>,
    observers: Option<u32>,
}

impl Written {
    /// What contradicts in the file itself; the rest is the library's to refuse.
    fn rule(self) -> Result<Rule, String> {
        fn set<T>(rule: Rule, value: Option<T>, with: impl FnOnce(Rule, T) -> Rule) -> Rule {
            match value {
                Some(value) => with(rule, value),
                None => rule,
            }
        }
        let of = format!("the rule for {:?}", self.prefix);
        let grants = match (self.grants_at_most, self.grants_within) {
            (Some(count), Some(Time(window))) => Some((count, window)),
            (None, None) => None,
            _ => return Err(format!("{of} needs both grants_at_most and grants_within, or none of them")),
        };
        if !self.force && self.keep_for.is_some() {
            return Err(format!("{of} has keep_for without `force = true`"));
        }
        let mut rule = Rule::new(self.prefix);
        if self.force {
            rule = rule.force_until_deadline();
        }
        type With = fn(Rule, Duration) -> Rule;
        let times: [(Option<Time>, With); 8] = [
            (self.renewed_within, Rule::renewed_within),
            (self.progress_within, Rule::progress_within),
            (self.held_at_most, Rule::held_at_most),
            (self.waits_at_most, Rule::waits_at_most),
            (self.ill_after, Rule::ill_after),
            (self.well_after, Rule::well_after),
            (self.ask, Rule::ask),
            (self.keep_for, Rule::force),
        ];
        for (time, with) in times {
            rule = set(rule, time, |rule, Time(time)| with(rule, time));
        }
        rule = set(rule, grants, |rule, (count, window)| rule.grants_at_most(count, window));
        Ok(set(rule, self.observers, Rule::observers))
    }
}

fn read(path: &Path) -> Result<(Vec<Rule>, Duration), String> {
    parse(&crate::context::toml_file::read(path)?)
}

fn parse(text: &str) -> Result<(Vec<Rule>, Duration), String> {
    let file: File = toml::from_str(text).map_err(|e| crate::context::toml_file::describe(&e, text))?;
    if file.rules.is_empty() {
        return Err("there is no [[rule]]".to_owned());
    }
    let every = file.every.map_or(Supervisor::EVERY, |Time(every)| every);
    if every.is_zero() {
        return Err("`every` must be longer than zero".to_owned());
    }
    let rules: Result<Vec<Rule>, String> = file.rules.into_iter().map(Written::rule).collect();
    Ok((rules?, every))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_says_what_the_library_takes() {
        let text = r#"
            every = 2
            [[rule]]
            prefix = "jobs/"
            renewed_within = "2m"
            progress_within = "10m"
            held_at_most = "1h"
            waits_at_most = "5m"
            grants_at_most = 20
            grants_within = "1m"
            ill_after = "30s"
            well_after = "90s"
            ask = "1m"
            force = true
            keep_for = "10s"
            observers = 2
        "#;
        let s = Duration::from_secs;
        let rule = Rule::new("jobs/")
            .renewed_within(s(120))
            .progress_within(s(600))
            .held_at_most(s(3_600))
            .waits_at_most(s(300))
            .grants_at_most(20, s(60))
            .ill_after(s(30))
            .well_after(s(90))
            .ask(s(60))
            .force(s(10))
            .observers(2);
        assert_eq!(parse(text), Ok((vec![rule.clone()], s(2))));
        let by_default = parse(&text.replace("keep_for = \"10s\"", ""));
        assert_eq!(by_default, Ok((vec![rule.force_until_deadline()], s(2))));
    }

    #[test]
    fn what_a_file_gets_wrong_is_told() {
        for (text, told) in [
            ("", "no [[rule]]"),
            ("every = \"0\"\n[[rule]]\nprefix = \"a\"", "longer than zero"),
            ("\n[[rule]]\nprefix = \"a\"\nheld_at_mots = \"1h\"", "unknown field `held_at_mots`"),
            ("[[rule]]\nprefix = \"a\"\nask = \"soon\"", "invalid duration"),
            ("[[rule]]\nprefix = \"a\"\nheld_at_most = \"10M\"", "ambiguous"),
            ("[[rule]]\nprefix = \"a\"\nkeep_for = \"1s\"", "without `force = true`"),
            ("[[rule]]\nprefix = \"a\"\ngrants_at_most = 3", "needs both"),
        ] {
            let refused = parse(text).expect_err(told);
            assert!(refused.contains(told), "{refused}");
        }
    }
}
