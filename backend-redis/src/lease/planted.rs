//! Defects planted in the scripts, so that the suite can show that it would notice. A product build has none of it.
//!
//! Each is one or more patches of a script's text, put in its place where a request is built. A patch whose text is not
//! there exactly once panics: the script was changed, and the defect has to be looked for anew.

use std::sync::LazyLock;

use leasehold_core::fork::Lazy;
use leasehold_core::mutant::{Mutant, is_planted};

use crate::lease::scripts::{
    ACQUIRE, ACQUIRE_PERMITS, ACQUIRE_READER, FENCE, FORCE_RELEASE, JOIN, RAISE, RAISE_NAMESPACE, RELEASE,
    RELEASE_KEEPING, RELEASE_PERMIT, RENEW, Script,
};

/// One patch: of which defect, in which script, what text, and what stands there instead.
type Patch = (Mutant, &'static Lazy<Script>, &'static str, &'static str);

const PATCHES: &[Patch] = &[
    (
        Mutant::RedisTokenWithoutClock,
        &ACQUIRE,
        "local epoch, stamp = ARGV[4] or '0000', now",
        "now = '0000000000000001' local epoch, stamp = ARGV[4] or '0000', now",
    ),
    (Mutant::RedisRefusalUnmarked, &JOIN, "string.sub(record, 35, 35) == '-'", "false"),
    (Mutant::RedisLateAttemptGranted, &ACQUIRE, "now > ARGV[3]", "false"),
    (Mutant::RedisFloorNotCompared, &ACQUIRE, "last < mine and ", ""),
    (Mutant::RedisTokenFloorIgnored, &ACQUIRE, "(not ARGV[5] or mine > ARGV[5])", "true"),
    (
        Mutant::RedisRepeatedFloorIgnored,
        &ACQUIRE,
        "if not token or wanted >= token then",
        "if not token then",
    ),
    (Mutant::RedisReacquireKeepsExpiry, &ACQUIRE, "redis.call('PEXPIRE', KEYS[1], ARGV[2])", ""),
    (Mutant::RedisRenewIgnoresOwner, &RENEW, "string.sub(record, 1, 34) == ARGV[a]", "true"),
    (Mutant::RedisRenewExtendsNothing, &RENEW, "redis.call('PEXPIRE', lease, ttl)", ""),
    (Mutant::RedisRenewFloorIgnored, &RENEW, "wanted ~= ''", "false"),
    (Mutant::RedisReleaseIgnoresOwner, &RELEASE, "start == ARGV[1]", "start ~= ''"),
    (Mutant::RedisReleaseIgnoresOwner, &RELEASE_KEEPING, "string.sub(record, 1, 34) == ARGV[1]", "true"),
    (
        Mutant::RedisKeptNameFreed,
        &RELEASE_KEEPING,
        "redis.call('SET', KEYS[1], ARGV[3] .. string.sub(record, 35, 68), 'PX', ARGV[2])",
        "redis.call('DEL', KEYS[1])",
    ),
    (Mutant::RedisForceReleaseBlind, &FORCE_RELEASE, " or token ~= ARGV[1]", ""),
    (Mutant::RedisForceReleaseSilent, &FORCE_RELEASE, "string.format('%.0f', life)", "'1'"),
    (Mutant::RedisRaisedFloorIgnored, &RAISE, "(floor or inherited) < ARGV[1]", "false"),
    (Mutant::RedisRaisedNamespaceIgnored, &RAISE_NAMESPACE, "redis.call('SET', KEYS[1], ARGV[1])", ""),
    (Mutant::RedisFenceAcceptsLower, &FENCE, "highest and highest > ARGV[1]", "false"),
    (
        Mutant::RedisReaderPassesWriter,
        &ACQUIRE_READER,
        "if writer and (not at or writer < at) then",
        "if false then",
    ),
    (Mutant::RedisPermitsPassWaiters, &ACQUIRE_PERMITS, "owed = owed + spared", "owed = spared"),
    (Mutant::RedisLoweredLimitForgetsHolders, &ACQUIRE_PERMITS, "capacity - taken)", "capacity)"),
    (Mutant::RedisPermitReleaseIgnoresOwner, &RELEASE_PERMIT, "start == ARGV[1]", "start ~= ''"),
    (
        Mutant::RedisPermitWaiterNeverBlocked,
        &JOIN,
        "return left == math.huge and",
        "return 0 or left == math.huge and",
    ),
];

/// The patched scripts, beside the hashes of the healthy ones.
static PATCHED: LazyLock<Vec<(Mutant, &'static str, Script)>> = LazyLock::new(|| {
    let patched = |(defect, healthy, text, instead): &Patch| {
        assert_eq!(healthy.text.matches(text).count(), 1, "{defect:?}: where is {text:?}?");
        (*defect, healthy.hash.as_str(), Script::new(healthy.text.replacen(text, instead, 1)))
    };
    PATCHES.iter().map(patched).collect()
});

/// The script to run: the healthy one, unless a defect of it is planted.
pub(crate) fn instead_of(healthy: &'static Script) -> &'static Script {
    let planted = PATCHED.iter().find(|(defect, of, _)| is_planted(*defect) && *of == healthy.hash);
    planted.map_or(healthy, |(_, _, broken)| broken)
}
