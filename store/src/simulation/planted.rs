//! Bugs that a run can switch on, one at a time, to show that the simulator finds such bugs.
//! `planted!` marks them.

use std::cell::Cell;

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

listed! {
    pub(crate) enum Bug in BUGS {
        PurgeAfterReplay,
        AcknowledgeBeforeSync,
        LogNotSynced,
        SegmentNameNotSynced,
        SegmentLeftBehind,
        TruncationNotLogged,
        VoteForgotten,
        SnapshotNotSynced,
        KeptChunkTrusted,
        WatermarkApart,
        LeaseKeysNotLoaded,
        JoinerForgetsMembers,
        LostLogTrusted,
        RollbackTrusted,
        RollbackNotReplicated,
        CopyTrusted,
        OnlySmallProbes,
        QueueTakenForDistance,
        StaleRead,
        ReadWithoutQuorum,
        ReadBeforeApply,
        ReadAtCommitIndex,
        VouchedInAnyConfiguration,
        AnnouncedInAnyConfiguration,
        AppendTakenForSync,
        CommitBeforeSync,
        ReadJoinsRunningRound,
        PastReadIsCurrent,
        LastPageLost,
        RangeDeleteKeepsLast,
        PreviousIsCurrent,
        UnknownWriteRetried,
        RecalledWriteAdmitted,
        RecallWithoutBarrier,
        SnapshotKeepsProposals,
        ProgressAheadOfEvents,
        WatchSkipsSnapshot,
        FutureWatchGetsOldEvents,
        ReplayIgnoresCompaction,
        RenewalWithoutQuorum,
        ExpiryReportedEarly,
        DeposedLeaderRevokes,
        NewLeaderShortensLeases,
        RenewalKeepsCheckpoint,
        RestartForgetsExpiry,
        ExpiryHitsLaterGrant,
        RenewalsTakeTurns,
        WinnerWithoutKey,
        WithdrawalHitsLaterCall,
        TransferNeverExpires,
        EveryWriteAdmitted,
        ReceiptsNotSent,
        LaggardHoldsLog,
        DemotionBeforePromotion,
    }
}

pub(crate) fn is_planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

pub(super) fn with<T>(bug: Option<Bug>, run: impl FnOnce() -> T) -> T {
    PLANTED.set(bug);
    let output = run();
    PLANTED.set(None);
    output
}
