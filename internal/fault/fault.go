// Package fault switches single safety rules off, so that the suite can prove
// that it would notice: a rule whose absence no test sees is no rule (SAFETY
// §7). In ordinary builds Off is the constant false and the compiler removes
// the branch; with the build tag `mutations` the environment variable
// BLOCKHOUSE_MUTATION lists the rules that are off.
//
// It imports nothing of ours; everyone may import it.
package fault

// Rule names a safety rule. The names are listed here and nowhere else.
type Rule string

// The rules.
const (
	// LinkNeverBackwards: a worker refuses a stamp lower than it has seen (SAFETY §2).
	LinkNeverBackwards Rule = "link-never-backwards"
	// ControlCatchesUp: control says nothing but hello before it has reached a leader's read index.
	ControlCatchesUp Rule = "control-catches-up"
	// RestoredHearsCopies: a restored volume is served only when every copy that may be the newest was heard (SAFETY §1).
	RestoredHearsCopies Rule = "restored-hears-copies"
	// GateShutsAtLeaseEnd: the storage gate shuts at lease end + T_orphan.
	GateShutsAtLeaseEnd Rule = "gate-shuts-at-lease-end"
	// GrantVerifiesLeader: a leader proves that it leads before it grants a lease.
	GrantVerifiesLeader Rule = "grant-verifies-leader"
	// LeaderWaitsForOldLeases: a new leader calls nobody lost before the leases of the old one are over (SAFETY §2).
	LeaderWaitsForOldLeases Rule = "leader-waits-for-old-leases"
	// LeaderDoubtsItself: a leader whose own loop was late accuses nobody for a while.
	LeaderDoubtsItself Rule = "leader-doubts-itself"
	// LeaseHasMargin: a member is lost when its lease is over on any clock that runs at a tolerable rate.
	LeaseHasMargin Rule = "lease-has-margin"
	// LeaseCountsFromSend: a lease ends TTL after the request for it was sent, not after the answer came (SAFETY §2).
	LeaseCountsFromSend Rule = "lease-counts-from-send"
	// EvictVerifiesLeader: an Evict is decided by who leads, in the term in which it watched the leases (SAFETY §3).
	EvictVerifiesLeader Rule = "evict-verifies-leader"
	// AdmitNeedsFenced: an evicted node is no member again before its fence is closed.
	AdmitNeedsFenced Rule = "admit-needs-fenced"
	// AdmitByKernel: an evicted kernel is admitted only with the proof that nothing is left in it (SAFETY §3).
	AdmitByKernel Rule = "admit-by-kernel"
	// RebootProvesLate: another kernel boot is proof that the admitted one is gone only when its lease has ended without a renewal (SAFETY §3).
	RebootProvesLate Rule = "reboot-proves-late"
	// GoneStaysGone: a kernel that counted as gone is never admitted again (SAFETY §3).
	GoneStaysGone Rule = "gone-stays-gone"
	// AdmitWaitsForAttempts: nobody is a member again while a fence attempt may still act on it (SAFETY §3).
	AdmitWaitsForAttempts Rule = "admit-waits-for-attempts"
	// AttemptHasDeadline: an attempt is given up only when its executor's time has passed (SAFETY §3).
	AttemptHasDeadline Rule = "attempt-has-deadline"
	// ExecutorEndsWithLease: an executor ends its agent when its own node lease ends (SAFETY §3).
	ExecutorEndsWithLease Rule = "executor-ends-with-lease"
	// ExecutorKeepsTime: an executor ends its agent before anybody may give the attempt up.
	ExecutorKeepsTime Rule = "executor-keeps-time"
	// SuccessFences: an attempt that failed or timed out is no evidence.
	SuccessFences Rule = "success-fences"
	// FencedNamesEpoch: evidence closes the fence of the eviction that it is about, and no later one.
	FencedNamesEpoch Rule = "fenced-names-epoch"
	// SilenceHasItsTime: a silent target counts as stopped only when T_orphan and its margin are over (SAFETY §3).
	SilenceHasItsTime Rule = "silence-has-its-time"
	// PauseProvesNothing: time says nothing about a target whose machine may have been paused (SAFETY §3).
	PauseProvesNothing Rule = "pause-proves-nothing"
	// TargetsCut: a target does cut an evicted node off before it says so (SAFETY §3).
	TargetsCut Rule = "targets-cut"
	// CutDrainsFirst: a target acks a cut only when nothing of the victim is in the backend (SAFETY §3).
	CutDrainsFirst Rule = "cut-drains-first"
	// CutPromiseDurable: what a target acked in a fence binds it after a restart too (SAFETY §3).
	CutPromiseDurable Rule = "cut-promise-durable"
	// CutPendingSuspends: nobody uses a volume on which an evicted node, whose fence is closed, may have something in flight (SAFETY §3).
	CutPendingSuspends Rule = "cut-pending-suspends"
	// CutOutlivesNode: a cut is finished also when its victim was removed, or a machine of its name has joined since (SAFETY §3).
	CutOutlivesNode Rule = "cut-outlives-node"
	// DiskHandedOverDry: the next host of a disk is let in when nothing of the one before is in flight (SAFETY §4).
	DiskHandedOverDry Rule = "disk-handed-over-dry"
	// GateWaitsForState: a gate opens only on a state that is as new as the lease asks for (SAFETY §3).
	GateWaitsForState Rule = "gate-waits-for-state"
	// ReserveAppliedFirst: a PERSISTENT RESERVE OUT is answered when the primary enforces it (SAFETY §4).
	ReserveAppliedFirst Rule = "reserve-applied-first"
	// ReserveLeased: a PERSISTENT RESERVE OUT is answered GOOD only within the node lease (SAFETY §2).
	ReserveLeased Rule = "reserve-leased"
	// RaceWaitsForLeases: of two voters that lost each other none claims the arbiter while a lease of before may run (SAFETY §6).
	RaceWaitsForLeases Rule = "race-waits-for-leases"
	// HalvesStop: two clusters that were one, and both went on, both stop when they hear of each other (SAFETY §6).
	HalvesStop Rule = "halves-stop"
	// HistoriesAnswerAll: a node reports its history to every node that ever belonged to the cluster (SAFETY §6.13).
	HistoriesAnswerAll Rule = "histories-answer-all"
	// HistoriesCrossKeys: a node with retired keys recognizes a history that has newer ones (SAFETY §6.14).
	HistoriesCrossKeys Rule = "histories-cross-keys"
	// RefusalIsAnswer: a node that refuses a request does not count as lost (SAFETY §6.15).
	RefusalIsAnswer Rule = "refusal-is-answer"
	// RollbackRaisesCounters: a rollback raises every counter that others remember (SAFETY §6.16).
	RollbackRaisesCounters Rule = "rollback-raises-counters"
	// RollbackRevokes: a rollback does not revive access that the discarded history may have revoked (SAFETY §6.17).
	RollbackRevokes Rule = "rollback-revokes"
	// RollbackForgetsArbiter: a node whose log is set aside by a rollback forgets its arbiter (SAFETY §6.18).
	RollbackForgetsArbiter Rule = "rollback-forgets-arbiter"
	// HistoriesNeedTrust: only a member, or a node that held the key of the authority, can stop a cluster (SAFETY §6.19).
	HistoriesNeedTrust Rule = "histories-need-trust"
	// PowerBeforeTargets: a target-level fence does not replace a power fence that is needed (SAFETY §3.21).
	PowerBeforeTargets Rule = "power-before-targets"
	// MethodsBelongToMachine: a node does not inherit the fence methods of the machine that had its name (SAFETY §3.22).
	MethodsBelongToMachine Rule = "methods-belong-to-machine"
	// CloneGetsNoLease: a second machine with the boot ID of a member gets no lease (SAFETY §3.23).
	CloneGetsNoLease Rule = "clone-gets-no-lease"
	// ReplicaBeginsLineage: the first primary after a forced quorum compares every other replica in full (SAFETY §1.35).
	ReplicaBeginsLineage Rule = "replica-begins-lineage"
	// RotationKeepsReplicas: a key rotation does not leave out every in-sync replica of a volume (SAFETY §1.34).
	RotationKeepsReplicas Rule = "rotation-keeps-replicas"
	// LockspaceStopsFirst: a lockspace starts with other members when every one of them has stopped it (SAFETY §5).
	LockspaceStopsFirst Rule = "lockspace-stops-first"
	// LockspaceWaitsForFence: no lockspace starts while an eviction lacks Fenced (SAFETY §5).
	LockspaceWaitsForFence Rule = "lockspace-waits-for-fence"
	// LockspaceRejoinsLate: a node joins a lockspace again when every member has taken in that it was gone (SAFETY §5).
	LockspaceRejoinsLate Rule = "lockspace-rejoins-late"
	// LockspaceRenewsComms: the address of an evicted node is taken from the kernel before the next start: a death is no clean leave (SAFETY §5).
	LockspaceRenewsComms Rule = "lockspace-renews-comms"
	// LockspaceObeysLease: a lockspace stops with the node lease (SAFETY §2).
	LockspaceObeysLease Rule = "lockspace-obeys-lease"
	// LockspaceClosesLate: a lockspace closes when nobody else is at work any more with a node that left (SAFETY §5).
	LockspaceClosesLate Rule = "lockspace-closes-late"
	// LockspaceHurries: a recovery that does not end is made again.
	LockspaceHurries Rule = "lockspace-hurries"
	// ServiceOneOwner: a service is placed when nobody owns it (SAFETY §8).
	ServiceOneOwner Rule = "service-one-owner"
	// ServiceReportsNameOwner: what a node says of a service counts for the owner that it was when it said so (SAFETY §8).
	ServiceReportsNameOwner Rule = "service-reports-name-owner"
	// ServiceOutlivesFence: who was fenced, but not by power, owns its services until its lease and the time to kill are over (SAFETY §8).
	ServiceOutlivesFence Rule = "service-outlives-fence"
	// ServiceEndsWithLease: a node ends its services when its lease ends (SAFETY §8).
	ServiceEndsWithLease Rule = "service-ends-with-lease"
	// ServiceStartsOnce: a node starts a service once for each time that it becomes its owner (SAFETY §8).
	ServiceStartsOnce Rule = "service-starts-once"
	// LockWaitsForAll: after a change no lock is granted before every member has brought its locks (SAFETY §5).
	LockWaitsForAll Rule = "lock-waits-for-all"
	// LockEndsDead: locks of a node that is gone end (SAFETY §5).
	LockEndsDead Rule = "lock-ends-dead"
	// LockEndsFormer: locks of a process that was replaced end, but for those that the next one goes on with (SAFETY §5).
	LockEndsFormer Rule = "lock-ends-former"
	// LockDropsOld: what was said before a change counts no more (SAFETY §5).
	LockDropsOld Rule = "lock-drops-old"
	// LockAsksAgain: what has no answer when the members change is asked again (SAFETY §5).
	LockAsksAgain Rule = "lock-asks-again"
	// LockAnswersOnce: what is asked again is not done again (SAFETY §5).
	LockAnswersOnce Rule = "lock-answers-once"
	// LockForgetsHalves: who took a resource over in a change that was interrupted is not its master (SAFETY §5).
	LockForgetsHalves Rule = "lock-forgets-halves"
	// LockDoubtsValues: a value block that nobody can vouch for is marked (SAFETY §5).
	LockDoubtsValues Rule = "lock-doubts-values"
	// LockReleases: an unlock counts from when it is asked for, if its master is lost (SAFETY §5).
	LockReleases Rule = "lock-releases"
	// LockUncrosses: a conversion between PR and CW is taken as granted if others hold what it allows (SAFETY §5).
	LockUncrosses Rule = "lock-uncrosses"
	// LockTokensRise: a new master goes on above the tokens of the one before (SAFETY §5).
	LockTokensRise Rule = "lock-tokens-rise"
	// LockHandsOver: who hands a resource to another master decides about it no more (SAFETY §5).
	LockHandsOver Rule = "lock-hands-over"
	// LockKeepsParts: a new master hears which part a lock is on (SAFETY §5).
	LockKeepsParts Rule = "lock-keeps-parts"
	// LockObeysLease: a node without a lease grants nothing (SAFETY §5).
	LockObeysLease Rule = "lock-obeys-lease"
	// LockLeavesTime: who lost a lock has time to end what it did under it, before others get it (SAFETY §5).
	LockLeavesTime Rule = "lock-leaves-time"
	// LockWaitsForLease: our own locks of a fenced node stay until its lease is over (SAFETY §5.12).
	LockWaitsForLease Rule = "lock-waits-for-lease"
	// VoterKeepsLog: a voter whose log ends before what it had acknowledged has no vote (SAFETY §2).
	VoterKeepsLog Rule = "voter-keeps-log"
	// ReplicaDropsFirst: a member that lacks a write is out of the in-sync set, committed, before the write is acknowledged (SAFETY §1).
	ReplicaDropsFirst Rule = "replica-drops-first"
	// ReplicaSeedsMaps: whoever leaves the in-sync set lacks what was not known to be everywhere (SAFETY §1.5).
	ReplicaSeedsMaps Rule = "replica-seeds-maps"
	// ReplicaFillsNew: all of the volume is dirty for a new copy, whatever the node had before (SAFETY §1.6).
	ReplicaFillsNew Rule = "replica-fills-new"
	// ReplicaCopiesBits: a bit of a dirty map goes only when its chunk was copied (SAFETY §1.7).
	ReplicaCopiesBits Rule = "replica-copies-bits"
	// ReplicaCountsDoubt: while the outcome of a change is unknown both configurations count (SAFETY §1.8).
	ReplicaCountsDoubt Rule = "replica-counts-doubt"
	// ReplicaDrains: an epoch is promised when nothing older is in the store any more (SAFETY §1.9).
	ReplicaDrains Rule = "replica-drains"
	// ReplicaRejoinPromises: a member that comes back promises before anything is compared (SAFETY §1.10).
	ReplicaRejoinPromises Rule = "replica-rejoin-promises"
	// ReplicaPromisesLate: an epoch is promised when it is committed, not when it is asked for (SAFETY §1.11).
	ReplicaPromisesLate Rule = "replica-promises-late"
	// ReplicaNewEpoch: a new process acts under a new epoch (SAFETY §1.12).
	ReplicaNewEpoch Rule = "replica-new-epoch"
	// ReplicaAllGrant: a lease needs the grant of every other in-sync member (SAFETY §1.13).
	ReplicaAllGrant Rule = "replica-all-grant"
	// ReplicaRemembersGrants: a member that was restarted may have granted a lease just before (SAFETY §1.14).
	ReplicaRemembersGrants Rule = "replica-remembers-grants"
	// ReplicaAttestsProcess: evidence of a death names the process, not the node (SAFETY §1.15).
	ReplicaAttestsProcess Rule = "replica-attests-process"
	// ReplicaConfirmsReads: where clocks may stand still a read is confirmed by every in-sync member (SAFETY §1.16).
	ReplicaConfirmsReads Rule = "replica-confirms-reads"
	// ReplicaReconciles: what may differ is made equal before the first read (SAFETY §1.17).
	ReplicaReconciles Rule = "replica-reconciles"
	// ReplicaClearsOwn: a resync clears the durable bits of what it has copied itself, to the copy that it is about (SAFETY §1.21).
	ReplicaClearsOwn Rule = "replica-clears-own"
	// ReplicaMendsDurably: what is mended from another copy is in the activity log first, and
	// outlives power before it counts.
	ReplicaMendsDurably Rule = "replica-mends-durably"
	// ReplicaAnswersFailures: a failure of the only copy in sync is told, whoever is being counted in (SAFETY §1).
	ReplicaAnswersFailures Rule = "replica-answers-failures"
	// ReplicaBoundsLog: a write waits while the activity log has too many extents.
	ReplicaBoundsLog Rule = "replica-bounds-log"
	// ReplicaAges: a copy that was put back to an older state is as good as none (SAFETY §1).
	ReplicaAges Rule = "replica-ages"
	// ReplicaRecordsAges: the record of a volume remembers how old its in-sync copies were (SAFETY §1.27).
	ReplicaRecordsAges Rule = "replica-records-ages"
	// ReplicaWholeFirst: a copy knows durably that it has everything before the record calls it in sync (SAFETY §1.30).
	ReplicaWholeFirst Rule = "replica-whole-first"
	// ReplicaHearsCopies: of copies that differ none is overwritten only because it is not the primary's (SAFETY §1).
	ReplicaHearsCopies Rule = "replica-hears-copies"
	// ReplicaSuspects: a copy that lost power with unflushed writes is not promoted (SAFETY §1.20).
	ReplicaSuspects Rule = "replica-suspects"
	// ReplicaGoesOn: when something speaks against every in-sync copy the best of them serves (SAFETY §1.31).
	ReplicaGoesOn Rule = "replica-goes-on"
	// ReplicaCountsLateFlush: a flush that fails after its term has ended speaks against the copy as any other (SAFETY §1.32).
	ReplicaCountsLateFlush Rule = "replica-counts-late-flush"
	// ReplicaCountsSyncs: a write whose sync fails is a flush that failed (SAFETY §1.33).
	ReplicaCountsSyncs Rule = "replica-counts-syncs"
	// ReplicaRepairsReads: every read error is repaired from another replica, whatever its code (SAFETY §1.36).
	ReplicaRepairsReads Rule = "replica-repairs-reads"
	// ReplicaRepairsPartial: a partial write into a damaged block repairs the block, and is repeated (SAFETY §1.37).
	ReplicaRepairsPartial Rule = "replica-repairs-partial"
	// ReplicaSendsHoles: a hole is copied as a hole (SAFETY §1.38).
	ReplicaSendsHoles Rule = "replica-sends-holes"
	// ReplicaStopsWhenLossy: after a failed flush, a primary stops if another replica may be in sync by now (SAFETY §1.39).
	ReplicaStopsWhenLossy Rule = "replica-stops-when-lossy"
	// ReplicaMarksSyncs: a process that died during a sync counts as having failed a flush (SAFETY §1.40).
	ReplicaMarksSyncs Rule = "replica-marks-syncs"
	// ReplicaKeepsLiving: an operator's word that others are dead takes no copy out of the in-sync set that runs (SAFETY §1.29).
	ReplicaKeepsLiving Rule = "replica-keeps-living"
)

// Point names a place in the code at which a process can be made to die, for tests
// of what others then make of it.
type Point string

// The points. With the build tag `mutations`, BLOCKHOUSE_CRASH names one.
const (
	// ReserveDecided: a leader has committed a reservation request and answered nobody.
	ReserveDecided Point = "reserve-decided"
)
