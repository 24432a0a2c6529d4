//! Edges of the rules. Histories of what happened in the field are in `tests/histories`.

use super::*;
use crate::history::Event;

/// Writes histories: `owner` acquires `n`, and so on; one operation an owner and action.
#[derive(Default)]
struct Story(Vec<Event>);

impl Story {
    fn event(mut self, kind: Kind, action: Action, owner: &str, op: u64, at_ns: u64) -> Self {
        self.0.push(Event::new(op, kind, action, "n", owner, at_ns));
        self
    }

    fn op(self, action: Action, owner: &str, from: u64, to: u64) -> Self {
        let op = self.0.len() as u64;
        self.event(Kind::Invoke, action, owner, op, from).event(Kind::Ok, action, owner, op, to)
    }

    fn grant(mut self, owner: &str, (from, to): (u64, u64), token: u64, until: u64) -> Self {
        self = self.op(Action::Acquire, owner, from, to);
        let end = self.0.last_mut().expect("just pushed");
        (end.token, end.until_ns) = (Some(token), Some(until));
        self
    }

    fn renew(mut self, owner: &str, (from, to): (u64, u64), until: u64) -> Self {
        self = self.op(Action::Renew, owner, from, to);
        self.0.last_mut().expect("just pushed").until_ns = Some(until);
        self
    }

    fn release(mut self, owner: &str, (from, to): (u64, u64), released: bool) -> Self {
        self = self.op(Action::Release, owner, from, to);
        self.0.last_mut().expect("just pushed").released = Some(released);
        self
    }

    /// The last grant was made after so many moves to another store.
    fn after_moves(mut self, moves: u64) -> Self {
        self.0.last_mut().expect("just pushed").moves = Some(moves);
        self
    }

    fn unanswered(self, action: Action, owner: &str, from: u64) -> Self {
        let op = self.0.len() as u64;
        self.event(Kind::Invoke, action, owner, op, from)
    }

    fn moment(self, kind: Kind, action: Action, owner: &str, at: u64) -> Self {
        let op = self.0.len() as u64;
        self.event(kind, action, owner, op, at)
    }

    fn judge(self) -> Verdict {
        self.judge_by(Bounds::default())
    }

    fn judge_by(self, bounds: Bounds) -> Verdict {
        let bounds = Bounds { loss_told_within: Duration::from_nanos(5), ..bounds };
        // As the program reads it: through lines.
        let lines: String = self.0.iter().map(|event| event.to_line() + "\n").collect();
        judge(&History::read(lines.as_bytes()).expect("well formed"), bounds)
    }

    fn good(self) -> Verdict {
        let verdict = self.judge();
        assert_eq!(verdict.violations, [], "{:#?}", verdict.violations);
        verdict
    }

    fn bad(self, property: Property) {
        let verdict = self.judge();
        let found: Vec<Property> = verdict.violations.iter().map(|v| v.property).collect();
        assert_eq!(found, [property], "{:#?}", verdict.violations);
    }
}

#[test]
fn one_after_the_other_is_good() {
    let verdict = Story::default()
        .grant("a", (0, 10), 1, 100)
        .renew("a", (30, 40), 130)
        .moment(Kind::Ok, Action::Check, "a", 120)
        .release("a", (125, 127), true)
        .grant("b", (126, 128), 2, 200)
        .good();
    assert_eq!((verdict.grants, verdict.takeovers), (2, 0));
}

#[test]
fn takeover_after_a_loss_is_good_and_counted() {
    let verdict = Story::default()
        .grant("a", (0, 10), 1, 100)
        .unanswered(Action::Renew, "a", 30)
        .moment(Kind::Ok, Action::Lost, "a", 103)
        .moment(Kind::Fail, Action::Check, "a", 104)
        .grant("b", (90, 110), 2, 200)
        .good();
    assert_eq!((verdict.takeovers, verdict.losses, verdict.unknown), (1, 1, 1));
}

#[test]
fn concurrent_grants_may_be_answered_in_any_order() {
    // b asked before a was answered: no order in real time, and a's belief is over in time.
    Story::default()
        .grant("a", (0, 30), 2, 40)
        .moment(Kind::Ok, Action::Lost, "a", 40)
        .grant("b", (5, 50), 1, 60)
        .good();
}

#[test]
fn an_answer_that_never_came_orders_nothing() {
    // a may have been granted token 9 at any time; nobody believes by it.
    let verdict = Story::default()
        .unanswered(Action::Acquire, "a", 0)
        .grant("b", (10, 20), 1, 100)
        .unanswered(Action::Release, "b", 90)
        .grant("c", (91, 95), 2, 200)
        .good();
    assert_eq!((verdict.unknown, verdict.grants), (2, 2));
}

#[test]
fn late_answer_that_is_not_believed_is_good() {
    Story::default()
        .grant("a", (0, 10), 1, 100)
        .renew("a", (90, 105), 190)
        .moment(Kind::Fail, Action::Check, "a", 106)
        .grant("b", (189, 191), 2, 300)
        .good();
}

#[test]
fn repeated_release_and_repeated_attempt_are_good() {
    Story::default()
        .unanswered(Action::Acquire, "a", 0)
        .grant("a", (5, 10), 1, 100)
        .release("a", (50, 51), true)
        .release("a", (52, 53), false)
        .good();
}

#[test]
fn shared_token_is_found() {
    Story::default()
        .grant("a", (0, 10), 1, 40)
        .release("a", (8, 9), true)
        .grant("b", (5, 50), 1, 60)
        .bad(Property::H1);
}

#[test]
fn only_readers_may_overlap() {
    let overlaps = |first: &str, second: &str, at: u64| {
        let story = Story::default().grant(first, (0, 10), 1, 100).grant("reader 0", (11, 12), 1, 13);
        let events = story.grant(second, (at, at + 1), 1, 200).0;
        let events = events.into_iter().zip(1..).map(|(event, seq)| Event { seq, ..event });
        let history = History::of(events.collect::<Vec<_>>()).expect("a history");
        judge_shared(&history, |_, owner| owner.starts_with("reader"), Bounds::default()).len()
    };
    assert_eq!(overlaps("reader 1", "reader 2", 50), 0);
    assert_eq!(overlaps("reader 1", "writer", 50), 1);
    assert_eq!(overlaps("reader 1", "writer", 100), 0);
    assert_eq!(overlaps("writer", "reader 2", 50), 2);
}

#[test]
fn regressed_token_is_found() {
    let story = Story::default().grant("a", (0, 10), 5, 40).release("a", (20, 21), true);
    story.grant("b", (30, 35), 4, 60).bad(Property::H2);
}

#[test]
fn grant_of_a_store_that_was_left_is_found() {
    // a is answered late: in real time the two have no order, only by the move between them.
    let race = |old, new| {
        let story = Story::default().grant("b", (5, 20), new, 90).after_moves(1).release("b", (22, 23), true);
        story.grant("a", (0, 30), old, 90).after_moves(0)
    };
    race(1, 2).good();
    race(2, 1).bad(Property::H14);
}

#[test]
fn overlapping_beliefs_are_found() {
    // The reply in the socket buffer: a counts its deadline from the reply.
    Story::default().grant("a", (0, 90), 1, 190).grant("b", (100, 110), 2, 200).bad(Property::H4);
}

#[test]
fn belief_without_a_deadline_overlaps_whatever_comes_later() {
    let mut story = Story::default().grant("a", (0, 10), 1, 0);
    story.0.last_mut().expect("just pushed").until_ns = None;
    story.grant("b", (1_000, 1_010), 2, 2_000).bad(Property::H4);
}

#[test]
fn long_belief_is_compared_with_every_later_grant() {
    let story = Story::default().grant("a", (0, 10), 1, 1_000).grant("b", (20, 30), 2, 40);
    let verdict = story.grant("c", (50, 60), 3, 70).judge();
    let with_a = |v: &Violation| v.property == Property::H4 && v.what.starts_with("a (token 1)");
    assert_eq!(verdict.violations.len(), 2, "{:#?}", verdict.violations);
    assert!(verdict.violations.iter().all(with_a), "{:#?}", verdict.violations);
}

#[test]
fn resurrected_lease_is_found() {
    Story::default()
        .grant("a", (0, 10), 1, 100)
        .renew("a", (90, 105), 190)
        .moment(Kind::Ok, Action::Check, "a", 106)
        .bad(Property::H5);
}

#[test]
fn late_double_and_needless_loss_signals_are_found() {
    let held = || Story::default().grant("a", (0, 10), 1, 100);
    held().moment(Kind::Ok, Action::Lost, "a", 106).bad(Property::H5);
    let twice = held().moment(Kind::Ok, Action::Lost, "a", 50);
    twice.moment(Kind::Ok, Action::Lost, "a", 51).bad(Property::H5);
    held().release("a", (20, 30), true).moment(Kind::Ok, Action::Lost, "a", 25).bad(Property::H5);
    let over = held().moment(Kind::Fail, Action::Check, "a", 50);
    over.moment(Kind::Ok, Action::Check, "a", 60).bad(Property::H5);
}

#[test]
fn immortal_lease_and_double_release_are_found() {
    let held = || Story::default().grant("a", (0, 10), 1, 100).release("a", (20, 21), true);
    held().renew("a", (30, 31), 130).bad(Property::H7);
    held().release("a", (22, 23), true).bad(Property::H7);
}

#[test]
fn one_sequence_orders_what_has_one_time() {
    let mut story = Story::default().grant("a", (5, 5), 2, 40).release("a", (5, 5), true);
    story = story.grant("b", (5, 5), 1, 40);
    // Without it nothing is known: b may have come first.
    assert_eq!(Story(story.0.clone()).judge().violations, []);
    for (seq, event) in story.0.iter_mut().enumerate() {
        event.seq = seq as u64 + 1;
    }
    story.bad(Property::H2);
}

#[test]
fn an_owner_whose_grant_ran_out_has_a_second_one() {
    let story = Story::default().grant("a", (0, 10), 1, 100).grant("a", (120, 130), 2, 300);
    let verdict = story.release("a", (150, 160), true).grant("b", (170, 180), 3, 400).good();
    assert_eq!(verdict.grants, 3);
}

#[test]
fn a_grant_that_is_raised_above_a_floor_goes_on_under_its_new_token() {
    let raised = || Story::default().grant("a", (0, 10), 1, 100).grant("a", (20, 30), 9, 60);
    let verdict = raised().release("a", (40, 41), true).grant("b", (50, 51), 10, 90).good();
    assert_eq!(verdict.grants, 3);
    raised().grant("b", (50, 51), 10, 90).bad(Property::H4);
}

#[test]
fn a_grant_that_is_told_again_is_believed_again() {
    let again = || Story::default().grant("a", (0, 10), 1, 100).grant("a", (50, 60), 1, 150);
    again().moment(Kind::Ok, Action::Check, "a", 140).good();
    again().grant("b", (130, 145), 2, 300).bad(Property::H4);
}

#[test]
fn a_late_renewal_that_was_refused_is_no_violation() {
    let held = Story::default().grant("a", (0, 10), 1, 100).release("a", (20, 21), true);
    let mut story = held.op(Action::Renew, "a", 30, 31);
    story.0.last_mut().expect("just pushed").kind = Kind::Fail;
    story.good();
}

#[test]
fn a_renewal_that_nobody_believes_holds_the_name_all_the_same() {
    // In both orders of the two answers.
    let late = || Story::default().grant("a", (0, 10), 1, 100);
    late().renew("a", (90, 105), 205).grant("b", (100, 110), 2, 300).bad(Property::H17);
    late().renew("a", (90, 115), 205).grant("b", (100, 110), 2, 300).bad(Property::H17);
}

#[test]
fn what_may_have_ended_a_hold_ends_it() {
    let held = || Story::default().grant("a", (0, 10), 1, 100).renew("a", (90, 105), 205);
    // A renewal for a shorter time, under way beside it, may have been the last one.
    held().renew("a", (91, 106), 150).grant("b", (140, 151), 2, 300).good();
    held().renew("a", (91, 106), 150).grant("b", (140, 149), 2, 300).bad(Property::H17);
    // One without an answer asked for nobody knows how long.
    held().unanswered(Action::Renew, "a", 106).grant("b", (140, 149), 2, 300).good();
    let mut asked = held().unanswered(Action::Renew, "a", 106);
    asked.0.last_mut().expect("just pushed").until_ns = Some(150);
    asked.grant("b", (140, 149), 2, 300).bad(Property::H17);
    held().unanswered(Action::Release, "a", 120).grant("b", (140, 149), 2, 300).good();
    held().unanswered(Action::Revoke, "", 120).grant("b", (140, 149), 2, 300).good();
}

#[test]
fn a_kept_name_is_nobodys() {
    let kept = |until| {
        let mut story = Story::default().grant("a", (0, 10), 1, 100).release("a", (20, 30), true);
        story.0.last_mut().expect("just pushed").until_ns = Some(until);
        story
    };
    kept(60).grant("b", (55, 60), 2, 90).good();
    kept(60).grant("b", (50, 59), 2, 90).bad(Property::H17);
    // Not its former holder's either.
    kept(60).grant("a", (50, 59), 2, 90).bad(Property::H17);
    let mut freed = kept(60).op(Action::Revoke, "", 40, 45);
    freed.0.last_mut().expect("just pushed").released = Some(true);
    freed.grant("b", (50, 59), 2, 90).good();
}

#[test]
fn every_pair_of_holds_is_compared() {
    // c overlaps with a, whose hold ends last, though b came in between.
    let late = Story::default().grant("a", (0, 10), 1, 20).renew("a", (15, 22), 200);
    let mut story = late.grant("b", (21, 23), 2, 0).release("b", (24, 25), true);
    story.0[5].until_ns = Some(24);
    let verdict = story.grant("c", (30, 40), 3, 50).judge();
    let found: Vec<&str> = verdict.violations.iter().map(|found| &*found.what).collect();
    assert!(
        found.iter().any(|what| what.contains("a (token 1)") && what.contains("c (token 3)")),
        "{found:?}"
    );
    assert!(verdict.violations.iter().all(|found| found.property == Property::H17), "{found:?}");
}

#[test]
fn a_renewal_after_the_store_said_that_it_is_over_is_found() {
    let told = |over| {
        let mut story = Story::default().grant("a", (0, 10), 1, 100).op(Action::Renew, "a", 30, 31);
        let end = story.0.last_mut().expect("just pushed");
        (end.kind, end.over) = (Kind::Fail, over);
        story
    };
    told(Some(true)).renew("a", (40, 41), 140).bad(Property::H7);
    // An error that provably had no effect tells nothing.
    told(None).renew("a", (40, 41), 140).good();
    // Both were under way at once.
    told(Some(true)).renew("a", (29, 41), 140).good();
}

impl Story {
    fn seen(mut self, holder: &str, token: Option<u64>, (from, to): (u64, u64)) -> Self {
        self = self.op(Action::Look, "", from, to);
        let end = self.0.last_mut().expect("just pushed");
        (end.holder, end.token) = (Some(holder.to_owned()), token);
        self
    }
}

#[test]
fn whoever_is_shown_was_granted() {
    let held = || Story::default().grant("a", (10, 20), 1, 100);
    held().seen("a", Some(1), (11, 12)).good();
    held().seen("a", None, (5, 6)).bad(Property::H18);
    held().seen("b", None, (30, 31)).bad(Property::H18);
    let asked = |kind| {
        let mut story = held().op(Action::Acquire, "b", 21, 22);
        story.0.last_mut().expect("just pushed").kind = kind;
        story.seen("b", Some(7), (30, 31))
    };
    asked(Kind::Fail).bad(Property::H18);
    asked(Kind::Info).good();
    held().unanswered(Action::Acquire, "b", 21).seen("b", Some(7), (30, 31)).good();
}

/// In a line the first one is the holder as the store sees it; whoever never stood there is not.
#[test]
fn who_is_first_in_line_may_be_shown() {
    let second = 1_000_000_000;
    let line = |story: Story| {
        let found = story.judge_by(Bounds { shows_first_in_line: true, ..Bounds::default() }).violations;
        found.iter().map(|violation| violation.property).collect::<Vec<_>>()
    };
    let refused = |at: u64| {
        let mut story = Story::default().grant("a", (0, 10), 1, 100).op(Action::Acquire, "b", at, at + 1);
        story.0.last_mut().expect("just pushed").kind = Kind::Fail;
        story
    };
    assert_eq!(line(refused(21).seen("b", Some(7), (30, 31))), []);
    assert_eq!(line(refused(40).seen("b", Some(7), (30, 31))), [Property::H18], "before it asked");
    assert_eq!(line(refused(21).seen("c", Some(7), (30, 31))), [Property::H18], "who never asked");
    let later = (9 * second, 9 * second + 1);
    assert_eq!(line(refused(21).seen("b", Some(7), later)), [Property::H18], "long after it left");
    // What was granted is shown as it was granted, in a line too.
    let held = || Story::default().grant("a", (10, 20), 5, 100);
    assert_eq!(line(held().seen("a", Some(5), (30, 31))), []);
    assert_eq!(line(held().seen("a", Some(6), (30, 31))), [Property::H18]);
}

/// An attempt may be seen in the line while it is under way, and not after that.
#[test]
fn an_attempt_stands_in_line_while_it_is_under_way() {
    let waiting = |look: (u64, u64)| {
        let mut story = Story::default().grant("a", (1, 2), 5, 100).op(Action::Acquire, "b", 10, 20);
        story.0.last_mut().expect("just pushed").kind = Kind::Fail;
        story = story.seen("a", Some(5), look);
        story.0.last_mut().expect("just pushed").waiting = Some(1);
        story
    };
    waiting((12, 15)).good();
    waiting((19, 30)).good();
    waiting((21, 30)).bad(Property::H11);
}

/// A place in a line is no grant: whoever was refused has nothing to release or to renew, whether the store keeps a line
/// or not.
#[test]
fn a_place_in_line_is_no_grant() {
    let found = |story: Story, shows_first_in_line| {
        let found = story.judge_by(Bounds { shows_first_in_line, ..Bounds::default() }).violations;
        found.iter().map(|violation| violation.property).collect::<Vec<_>>()
    };
    let refused = || {
        let mut story = Story::default().op(Action::Acquire, "b", 1, 2);
        story.0.last_mut().expect("just pushed").kind = Kind::Fail;
        story
    };
    for line in [true, false] {
        assert_eq!(
            found(refused().release("b", (30, 31), false), line),
            [],
            "it is told that it held nothing"
        );
        assert_eq!(found(refused().release("b", (30, 31), true), line), [Property::H6], "a release");
        assert_eq!(found(refused().renew("b", (30, 31), 100), line), [Property::H6], "a renewal");
    }
}

#[test]
fn whoever_is_shown_is_shown_under_its_live_token() {
    let held = || Story::default().grant("a", (10, 20), 5, 100);
    held().seen("a", Some(5), (30, 31)).good();
    held().seen("a", Some(6), (30, 31)).bad(Property::H18);
    held().seen("a", Some(4), (30, 31)).bad(Property::H18);
    // Granted anew, it is not shown under its old token any more.
    let again = || held().grant("a", (110, 120), 9, 300);
    again().seen("a", Some(5), (115, 121)).good();
    again().seen("a", Some(5), (121, 122)).bad(Property::H18);
    again().seen("a", Some(9), (105, 109)).bad(Property::H18);
    again().seen("a", Some(7), (105, 115)).good();
    // A renewal may have raised it above a floor, and then has.
    let raised = |kind| {
        let mut story = held().op(Action::Renew, "a", 30, 40);
        let [.., asked, end] = &mut story.0[..] else { unreachable!("both were pushed") };
        (asked.token, end.kind, end.until_ns) = (Some(8), kind, Some(200));
        story
    };
    raised(Kind::Ok).seen("a", Some(9), (35, 36)).good();
    raised(Kind::Ok).seen("a", Some(9), (41, 42)).good();
    raised(Kind::Ok).seen("a", Some(5), (35, 36)).good();
    raised(Kind::Ok).seen("a", Some(5), (41, 42)).bad(Property::H18);
    raised(Kind::Ok).seen("a", Some(8), (41, 42)).bad(Property::H18);
    raised(Kind::Info).seen("a", Some(5), (41, 42)).good();
    raised(Kind::Fail).seen("a", Some(9), (41, 42)).bad(Property::H18);
}

#[test]
fn a_later_attempt_hides_no_sighting() {
    let over = || Story::default().grant("a", (0, 10), 1, 100).release("a", (20, 21), true);
    over().seen("a", None, (30, 31)).bad(Property::H7);
    over().seen("a", None, (30, 31)).grant("a", (40, 41), 2, 90).bad(Property::H7);
    over().grant("a", (28, 41), 2, 90).seen("a", None, (30, 31)).good();
    let mut refused = over().op(Action::Acquire, "a", 28, 29);
    refused.0.last_mut().expect("just pushed").kind = Kind::Fail;
    refused.seen("a", None, (30, 31)).bad(Property::H7);
    let second = 1_000_000_000;
    let gave_up = || {
        let mut story = Story::default().op(Action::Acquire, "a", 0, 10);
        story.0.last_mut().expect("just pushed").kind = Kind::Cancel;
        story
    };
    let (seen, later) = ((8 * second, 8 * second + 1), (9 * second, 9 * second + 1));
    gave_up().seen("a", None, seen).grant("a", later, 2, 90 * second).bad(Property::H11);
    gave_up().grant("a", (9, 20), 2, 90 * second).seen("a", None, seen).good();
}
