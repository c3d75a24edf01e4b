// Package mutation disables individual safety rules for mutation testing, which proves that the test
// suite detects the absence of each rule (SAFETY §7). In ordinary builds Off always returns false
// and the compiler removes the branch. With the build tag `mutations`, the environment variable
// BLOCKHOUSE_MUTATION lists the disabled rules.
package mutation

// Rule names a safety rule. The names are listed here and nowhere else.
type Rule string

// The rules.
const (
	// LinkNeverBackwards makes a worker reject a stamp that is lower than one it has seen (SAFETY
	// §2).
	LinkNeverBackwards Rule = "link-never-backwards"
	// ControlCatchesUp makes the control process send its workers only a hello until it has reached
	// a leader's read index.
	ControlCatchesUp Rule = "control-catches-up"
	// RestoredHearsCopies delays serving a restored volume until every replica that may be the
	// newest has reported (SAFETY §1).
	RestoredHearsCopies Rule = "restored-hears-copies"
	// GateShutsAtLeaseEnd closes the storage gate at lease expiry + T_orphan.
	GateShutsAtLeaseEnd Rule = "gate-shuts-at-lease-end"
	// GrantVerifiesLeader makes a leader verify its leadership before it grants a lease.
	GrantVerifiesLeader Rule = "grant-verifies-leader"
	// LeaderWaitsForOldLeases prevents a new leader from declaring a node lost before the previous
	// leader's leases have expired (SAFETY §2).
	LeaderWaitsForOldLeases Rule = "leader-waits-for-old-leases"
	// LeaderDoubtsItself makes a leader whose own loop ran late wait a while before it declares a
	// node lost.
	LeaderDoubtsItself Rule = "leader-doubts-itself"
	// LeaseHasMargin declares a member lost only when its lease has expired on every clock with a
	// tolerable drift.
	LeaseHasMargin Rule = "lease-has-margin"
	// LeaseCountsFromSend starts a lease's TTL when the request is sent, not when the response
	// arrives (SAFETY §2).
	LeaseCountsFromSend Rule = "lease-counts-from-send"
	// EvictVerifiesLeader allows only the leader to evict, in the term in which it monitored the
	// leases (SAFETY §3).
	EvictVerifiesLeader Rule = "evict-verifies-leader"
	// AdmitNeedsFenced prevents the readmission of an evicted node until its fence is complete.
	AdmitNeedsFenced Rule = "admit-needs-fenced"
	// AdmitByKernel readmits an evicted node that has not rebooted only with proof that its kernel
	// holds no cluster state (SAFETY §3).
	AdmitByKernel Rule = "admit-by-kernel"
	// RebootProvesLate accepts a new boot ID as proof that the admitted kernel is gone only after
	// that kernel's lease has expired without a renewal (SAFETY §3).
	RebootProvesLate Rule = "reboot-proves-late"
	// AdmissionComesFirst delays a fence attempt while its victim is booting or requesting admission
	// after a reboot (SAFETY §3).
	AdmissionComesFirst Rule = "admission-comes-first"
	// GoneStaysGone prevents the readmission of a kernel that was considered gone (SAFETY §3).
	GoneStaysGone Rule = "gone-stays-gone"
	// AdmitWaitsForAttempts prevents the readmission of a node while a fence attempt may still act
	// on it (SAFETY §3).
	AdmitWaitsForAttempts Rule = "admit-waits-for-attempts"
	// AttemptHasDeadline abandons a fence attempt only after its executor's deadline (SAFETY §3).
	AttemptHasDeadline Rule = "attempt-has-deadline"
	// ExecutorEndsWithLease makes an executor kill its fence agent when its own node lease expires
	// (SAFETY §3).
	ExecutorEndsWithLease Rule = "executor-ends-with-lease"
	// ExecutorKeepsTime makes an executor kill its fence agent before any node may abandon the
	// attempt.
	ExecutorKeepsTime Rule = "executor-keeps-time"
	// SuccessFences prevents a failed or timed-out attempt from counting as fence confirmation.
	SuccessFences Rule = "success-fences"
	// FencedNamesEpoch makes a confirmation complete only the fence of the eviction that it names,
	// not a later fence.
	FencedNamesEpoch Rule = "fenced-names-epoch"
	// SilenceHasItsTime treats an unresponsive target as stopped only after T_orphan and a margin
	// (SAFETY §3).
	SilenceHasItsTime Rule = "silence-has-its-time"
	// PauseProvesNothing prevents elapsed time from proving that a target has stopped if its
	// machine may have been paused (SAFETY §3).
	PauseProvesNothing Rule = "pause-proves-nothing"
	// TargetsCut makes a target revoke an evicted node's access before it acknowledges the fence
	// (SAFETY §3).
	TargetsCut Rule = "targets-cut"
	// CutDrainsFirst makes a target acknowledge a fence only when the backend has no I/O of the
	// victim in flight (SAFETY §3).
	CutDrainsFirst Rule = "cut-drains-first"
	// CutPromiseDurable makes a target enforce an acknowledged fence even after a restart (SAFETY
	// §3).
	CutPromiseDurable Rule = "cut-promise-durable"
	// CutPendingSuspends suspends a volume on which an evicted node may have I/O in flight, even if
	// that node's fence is complete (SAFETY §3).
	CutPendingSuspends Rule = "cut-pending-suspends"
	// CutOutlivesNode finishes target-level fencing even if the victim was removed or another
	// machine has joined under its name (SAFETY §3).
	CutOutlivesNode Rule = "cut-outlives-node"
	// DiskHandedOverDry gives the next host access to a disk only when the previous host has no I/O
	// in flight (SAFETY §4).
	DiskHandedOverDry Rule = "disk-handed-over-dry"
	// GateWaitsForState opens a gate only when the worker's state is as recent as the lease
	// requires (SAFETY §3).
	GateWaitsForState Rule = "gate-waits-for-state"
	// ReserveAppliedFirst completes a PERSISTENT RESERVE OUT only when the primary enforces it
	// (SAFETY §4).
	ReserveAppliedFirst Rule = "reserve-applied-first"
	// ReserveLeased returns GOOD for a PERSISTENT RESERVE OUT only while the node lease is valid
	// (SAFETY §2).
	ReserveLeased Rule = "reserve-leased"
	// AddressResetsFirst closes the sessions at a floating address before the node drops the address
	// (SAFETY §4).
	AddressResetsFirst Rule = "address-resets-first"
	// AddressHidesMove makes a floating address refuse logins and hold commands, instead of
	// reporting errors, while its volumes move (SAFETY §4).
	AddressHidesMove Rule = "address-hides-move"
	// AddressExpires makes the kernel remove a floating address that its worker no longer renews
	// (SAFETY §4).
	AddressExpires Rule = "address-expires"
	// AddressOwnPort gives a floating address the same target port on every node (SAFETY §4).
	AddressOwnPort Rule = "address-own-port"
	// AddressKeepsOldPort delays that port for a target whose reservations name a node's port
	// (SAFETY §4).
	AddressKeepsOldPort Rule = "address-keeps-old-port"
	// ReserveNamesWorker releases a RESERVE at a floating address only for the loss of the session
	// that made it (SAFETY §4).
	ReserveNamesWorker Rule = "reserve-names-worker"
	// ResetReachesPrimary completes a reset or a CLEAR TASK SET on a standby only after the primary
	// has aborted and drained its commands (SAFETY §4.16).
	ResetReachesPrimary Rule = "reset-reaches-primary"
	// RaceWaitsForLeases prevents either of two partitioned voters from claiming the arbiter while
	// an earlier lease may be valid (SAFETY §6).
	RaceWaitsForLeases Rule = "race-waits-for-leases"
	// RacePrefersCurrentData makes the voter with outdated replicas enter a tiebreak later (SAFETY §6.23).
	RacePrefersCurrentData Rule = "race-prefers-current-data"
	// VotesSpreadOverZones chooses the voters from different zones (SAFETY §6.22).
	VotesSpreadOverZones Rule = "votes-spread-over-zones"
	// HalvesStop stops both partitions of a split brain when they detect each other (SAFETY §6).
	HalvesStop Rule = "halves-stop"
	// HistoriesAnswerAll makes a node report its history to every node that ever belonged to the
	// cluster (SAFETY §6.13).
	HistoriesAnswerAll Rule = "histories-answer-all"
	// HistoriesCrossKeys makes a node with retired keys recognize a history that has newer keys
	// (SAFETY §6.14).
	HistoriesCrossKeys Rule = "histories-cross-keys"
	// RefusalIsAnswer prevents a node that refuses a request from counting as lost (SAFETY §6.15).
	RefusalIsAnswer Rule = "refusal-is-answer"
	// RollbackRaisesCounters makes a rollback raise every counter that others remember (SAFETY
	// §6.16).
	RollbackRaisesCounters Rule = "rollback-raises-counters"
	// RollbackRevokes prevents a rollback from restoring access that the discarded history may have
	// revoked (SAFETY §6.17).
	RollbackRevokes Rule = "rollback-revokes"
	// RollbackForgetsArbiter makes a node forget its arbiter when a rollback discards its Raft log
	// (SAFETY §6.18).
	RollbackForgetsArbiter Rule = "rollback-forgets-arbiter"
	// HistoriesNeedTrust allows only a member, or a node that held the key of the authority, to
	// stop a cluster (SAFETY §6.19).
	HistoriesNeedTrust Rule = "histories-need-trust"
	// PowerBeforeTargets prevents target-level fencing from replacing a required power fence
	// (SAFETY §3.21).
	PowerBeforeTargets Rule = "power-before-targets"
	// MethodsBelongToMachine prevents a node from inheriting the fence methods of the machine that
	// had its name (SAFETY §3.22).
	MethodsBelongToMachine Rule = "methods-belong-to-machine"
	// CloneGetsNoLease denies a lease to a second machine that has a member's boot ID (SAFETY
	// §3.23).
	CloneGetsNoLease Rule = "clone-gets-no-lease"
	// DeadDLMLinkFences evicts a member whose kernel lock manager has lost its link, although the
	// member renews its lease over the second network (SAFETY §5.24).
	DeadDLMLinkFences Rule = "dead-dlm-link-fences"
	// ReplicaBeginsLineage makes the first primary after a forced quorum compare every other
	// replica in full (SAFETY §1.35).
	ReplicaBeginsLineage Rule = "replica-begins-lineage"
	// ReplicaChecksHistory keeps a replica whose stored configuration the record has never had, even
	// if the record has reached a later epoch (SAFETY §1.48).
	ReplicaChecksHistory Rule = "replica-checks-history"
	// RotationKeepsReplicas prevents a key rotation from leaving out every in-sync replica of a
	// volume (SAFETY §1.34).
	RotationKeepsReplicas Rule = "rotation-keeps-replicas"
	// LockspaceStopsFirst starts a lockspace with a new membership only after every member has
	// stopped it (SAFETY §5).
	LockspaceStopsFirst Rule = "lockspace-stops-first"
	// LockspaceWaitsForFence prevents every lockspace from starting while an eviction has no Fenced
	// record (SAFETY §5).
	LockspaceWaitsForFence Rule = "lockspace-waits-for-fence"
	// LockspaceRejoinsLate lets a node rejoin a lockspace only after every member has processed its
	// departure (SAFETY §5).
	LockspaceRejoinsLate Rule = "lockspace-rejoins-late"
	// LockspaceRenewsComms removes an evicted node's address from the kernel before the next start,
	// so that the kernel does not treat the failure as a clean leave (SAFETY §5).
	LockspaceRenewsComms Rule = "lockspace-renews-comms"
	// LockspaceObeysLease stops a lockspace when the node lease expires (SAFETY §2).
	LockspaceObeysLease Rule = "lockspace-obeys-lease"
	// LockspaceClosesLate makes a leaving node close a lockspace only when no other member is still
	// working with that node (SAFETY §5).
	LockspaceClosesLate Rule = "lockspace-closes-late"
	// LockspaceHurries restarts a lock recovery that does not finish.
	LockspaceHurries Rule = "lockspace-hurries"
	// ServiceOneOwner places a service only when no node owns it (SAFETY §8).
	ServiceOneOwner Rule = "service-one-owner"
	// ServiceReportsNameOwner applies a node's report about a service only to the ownership under
	// which the report was made (SAFETY §8).
	ServiceReportsNameOwner Rule = "service-reports-name-owner"
	// ServiceOutlivesFence lets a node that was fenced without a power fence own its services until
	// its lease and the kill time have expired (SAFETY §8).
	ServiceOutlivesFence Rule = "service-outlives-fence"
	// ServiceEndsWithLease makes a node stop its services when its lease expires (SAFETY §8).
	ServiceEndsWithLease Rule = "service-ends-with-lease"
	// ServiceStartsOnce makes a node start a service only once each time it becomes the owner
	// (SAFETY §8).
	ServiceStartsOnce Rule = "service-starts-once"
	// LockWaitsForAll grants no lock after a membership change until every member has sent its
	// locks to the new masters (SAFETY §5).
	LockWaitsForAll Rule = "lock-waits-for-all"
	// LockEndsDead releases the locks of a node that is gone (SAFETY §5).
	LockEndsDead Rule = "lock-ends-dead"
	// LockEndsFormer releases the locks of a replaced process, except those that its successor
	// takes over (SAFETY §5).
	LockEndsFormer Rule = "lock-ends-former"
	// LockDropsOld discards messages that were sent before a membership change (SAFETY §5).
	LockDropsOld Rule = "lock-drops-old"
	// LockAsksAgain resends requests that have no response when the membership changes (SAFETY §5).
	LockAsksAgain Rule = "lock-asks-again"
	// LockAnswersOnce prevents a resent request from being executed twice (SAFETY §5).
	LockAnswersOnce Rule = "lock-answers-once"
	// LockForgetsHalves prevents a node from remaining the master of a resource that it took over
	// in an interrupted membership change (SAFETY §5).
	LockForgetsHalves Rule = "lock-forgets-halves"
	// LockDoubtsValues marks a lock value block that no node can confirm (SAFETY §5).
	LockDoubtsValues Rule = "lock-doubts-values"
	// LockReleases treats a requested unlock as complete if the resource's master is lost (SAFETY
	// §5).
	LockReleases Rule = "lock-releases"
	// LockUncrosses treats a conversion between PR and CW as granted if other nodes hold locks that
	// the new mode allows (SAFETY §5).
	LockUncrosses Rule = "lock-uncrosses"
	// LockTokensRise makes a new master issue tokens higher than those of the previous master
	// (SAFETY §5).
	LockTokensRise Rule = "lock-tokens-rise"
	// LockHandsOver makes a master stop deciding about a resource that it hands over to another
	// master (SAFETY §5).
	LockHandsOver Rule = "lock-hands-over"
	// LockKeepsParts passes the range that a lock covers to the new master (SAFETY §5).
	LockKeepsParts Rule = "lock-keeps-parts"
	// LockObeysLease prevents a node without a lease from granting locks (SAFETY §5).
	LockObeysLease Rule = "lock-obeys-lease"
	// LockLeavesTime gives the client that lost a lock time to stop its work before the lock is
	// granted again (SAFETY §5).
	LockLeavesTime Rule = "lock-leaves-time"
	// LockWaitsForLease keeps a fenced node's locks in our own lock manager until its lease has
	// expired (SAFETY §5.12).
	LockWaitsForLease Rule = "lock-waits-for-lease"
	// HungLeaderIsSilent stops the heartbeats of a leader whose Raft log hangs (SAFETY §2.17).
	HungLeaderIsSilent Rule = "hung-leader-is-silent"
	// VoterKeepsLog denies the vote to a voter whose Raft log is missing entries that it
	// acknowledged (SAFETY §2).
	VoterKeepsLog Rule = "voter-keeps-log"
	// ReplicaDropsFirst commits the removal of a replica from the in-sync set before a write that
	// it missed is acknowledged (SAFETY §1).
	ReplicaDropsFirst Rule = "replica-drops-first"
	// ReplicaSeedsMaps marks as dirty, for a replica that leaves the in-sync set, all data that was
	// not known to be on every replica (SAFETY §1.5).
	ReplicaSeedsMaps Rule = "replica-seeds-maps"
	// ReplicaFillsNew marks the whole volume as dirty for a new replica, whatever its node had
	// before (SAFETY §1.6).
	ReplicaFillsNew Rule = "replica-fills-new"
	// ReplicaCopiesBits clears a bit of a dirty map only after its chunk was copied (SAFETY §1.7).
	ReplicaCopiesBits Rule = "replica-copies-bits"
	// ReplicaCountsDoubt applies both configurations while the outcome of a change is unknown
	// (SAFETY §1.8).
	ReplicaCountsDoubt Rule = "replica-counts-doubt"
	// ReplicaDrains makes a replica promise an epoch only after its backing store has completed all
	// older I/O (SAFETY §1.9).
	ReplicaDrains Rule = "replica-drains"
	// ReplicaRejoinPromises makes a returning replica promise the epoch before any data is compared
	// (SAFETY §1.10).
	ReplicaRejoinPromises Rule = "replica-rejoin-promises"
	// ReplicaPromisesLate makes a replica promise an epoch when it is committed, not when it is
	// requested (SAFETY §1.11).
	ReplicaPromisesLate Rule = "replica-promises-late"
	// ReplicaNewEpoch makes a new process use a new epoch (SAFETY §1.12).
	ReplicaNewEpoch Rule = "replica-new-epoch"
	// ReplicaAllGrant requires a grant from every other in-sync replica for a lease (SAFETY §1.13).
	ReplicaAllGrant Rule = "replica-all-grant"
	// ReplicaRemembersGrants makes a restarted replica assume that it granted a lease just before
	// the restart (SAFETY §1.14).
	ReplicaRemembersGrants Rule = "replica-remembers-grants"
	// ReplicaAttestsProcess makes evidence of a death identify the process, not the node (SAFETY
	// §1.15).
	ReplicaAttestsProcess Rule = "replica-attests-process"
	// ReplicaConfirmsReads makes every in-sync replica confirm a read if clocks may be paused
	// (SAFETY §1.16).
	ReplicaConfirmsReads Rule = "replica-confirms-reads"
	// ReplicaReconciles synchronizes data that may differ between replicas before the first read
	// (SAFETY §1.17).
	ReplicaReconciles Rule = "replica-reconciles"
	// ReplicaClearsOwn makes a resync clear only the durable dirty bits of data that it copied
	// itself, and only for its destination replica (SAFETY §1.21).
	ReplicaClearsOwn Rule = "replica-clears-own"
	// ReplicaMendsDurably records a repair from another replica in the activity log first, and
	// makes the repair durable before it counts.
	ReplicaMendsDurably Rule = "replica-mends-durably"
	// ReplicaAnswersFailures reports a failure of the only in-sync replica, even while another
	// replica is joining the in-sync set (SAFETY §1).
	ReplicaAnswersFailures Rule = "replica-answers-failures"
	// ReplicaBoundsLog makes a write wait while the activity log has too many extents.
	ReplicaBoundsLog Rule = "replica-bounds-log"
	// ReplicaAges treats a replica that was rolled back to an older state as missing (SAFETY §1).
	ReplicaAges Rule = "replica-ages"
	// ReplicaRecordsAges stores the data generations of the in-sync replicas in the volume's record
	// (SAFETY §1.27).
	ReplicaRecordsAges Rule = "replica-records-ages"
	// ReplicaWholeFirst makes a replica record durably that it is complete before the volume's
	// record lists it as in sync (SAFETY §1.30).
	ReplicaWholeFirst Rule = "replica-whole-first"
	// ReplicaHearsCopies prevents a differing replica from being overwritten only because it is not
	// the primary (SAFETY §1).
	ReplicaHearsCopies Rule = "replica-hears-copies"
	// ReplicaSuspects prevents the promotion of a replica that lost power with unflushed writes
	// (SAFETY §1.20).
	ReplicaSuspects Rule = "replica-suspects"
	// ReplicaGoesOn lets the best in-sync replica serve if all of them are suspect (SAFETY §1.31).
	ReplicaGoesOn Rule = "replica-goes-on"
	// ReplicaCountsLateFlush counts a failed flush against the replica even if it fails after its
	// term has ended (SAFETY §1.32).
	ReplicaCountsLateFlush Rule = "replica-counts-late-flush"
	// ReplicaCountsSyncs treats a write whose sync fails as a failed flush (SAFETY §1.33).
	ReplicaCountsSyncs Rule = "replica-counts-syncs"
	// ReplicaRepairsReads repairs every read error from another replica, whatever its error code
	// (SAFETY §1.36).
	ReplicaRepairsReads Rule = "replica-repairs-reads"
	// ReplicaRepairsPartial makes a partial write to a damaged block repair the block and then
	// retry (SAFETY §1.37).
	ReplicaRepairsPartial Rule = "replica-repairs-partial"
	// ReplicaSendsHoles copies a hole as a hole (SAFETY §1.38).
	ReplicaSendsHoles Rule = "replica-sends-holes"
	// ReplicaStopsWhenLossy stops a primary after a failed flush if another replica may be in sync
	// by now (SAFETY §1.39).
	ReplicaStopsWhenLossy Rule = "replica-stops-when-lossy"
	// ReplicaMarksSyncs treats the death of a process during a sync as a failed flush (SAFETY
	// §1.40).
	ReplicaMarksSyncs Rule = "replica-marks-syncs"
	// ReplicaStaysSuspect keeps a replica that has lost writes suspect across a clean shutdown
	// (SAFETY §1.43).
	ReplicaStaysSuspect Rule = "replica-stays-suspect"
	// ReplicaDropsInOrder keeps the activity log at a shutdown if an earlier update of the
	// configuration or of a dirty map is incomplete (SAFETY §1.44).
	ReplicaDropsInOrder Rule = "replica-drops-in-order"
	// ReplicaIsolatedYields makes a replica that is cut off let the other replicas continue (SAFETY §1.55).
	ReplicaIsolatedYields Rule = "replica-isolated-yields"
	// ReplicaKeepsMinimum acknowledges no write while too few replicas are in sync (SAFETY §1.56).
	ReplicaKeepsMinimum Rule = "replica-keeps-minimum"
	// ReplicaKeepsLiving prevents a manual confirmation that other nodes are dead from removing a
	// running replica from the in-sync set (SAFETY §1.29).
	ReplicaKeepsLiving Rule = "replica-keeps-living"
	// SnapshotPreservesFirst makes an old block durable in the undo log before it is overwritten
	// (SAFETY §9.1).
	SnapshotPreservesFirst Rule = "snapshot-preserves-first"
	// SnapshotFlushesFirst flushes the backing store before a snapshot is committed
	// (SAFETY §9.2).
	SnapshotFlushesFirst Rule = "snapshot-flushes-first"
	// SnapshotIsOrdered cuts a snapshot between the same two writes on every replica
	// (SAFETY §9.3).
	SnapshotIsOrdered Rule = "snapshot-is-ordered"
	// SnapshotOnlyInSync keeps a replica that is being resynced from cutting a snapshot
	// (SAFETY §9.4).
	SnapshotOnlyInSync Rule = "snapshot-only-in-sync"
	// SnapshotNeedsOwnData discards the snapshots of a replica that is empty or was rolled back
	// (SAFETY §9.5).
	SnapshotNeedsOwnData Rule = "snapshot-needs-own-data"
	// SnapshotSkipsDamage keeps a repair from preserving the damage in a snapshot
	// (SAFETY §9.6).
	SnapshotSkipsDamage Rule = "snapshot-skips-damage"
	// ChecksumsAreExact makes a durable write sync its checksum while a replica is out of sync
	// (SAFETY §1.51).
	ChecksumsAreExact Rule = "checksums-are-exact"
	// ChecksumsKeepBoth keeps another replica's version of an unverified block (SAFETY §1.52).
	ChecksumsKeepBoth Rule = "checksums-keep-both"
	// CloneFlushesFirst makes a copied chunk durable before the clone's map lists it (SAFETY §9.13).
	CloneFlushesFirst Rule = "clone-flushes-first"
	// CloneRecordsBeforeAck makes the clone's map durable before the first write to a chunk completes
	// (SAFETY §9.14).
	CloneRecordsBeforeAck Rule = "clone-records-before-ack"
)

// The rules for slow replicas and slow networks.
const (
	// ReplicaTimesProgress keeps a replica whose disk makes progress, or is as slow as the others
	// (SAFETY §1.57).
	ReplicaTimesProgress Rule = "replica-times-progress"
	// ReplicaEndsHungWrite drops a replica on which one operation hangs while others complete (SAFETY §1.58).
	ReplicaEndsHungWrite Rule = "replica-ends-hung-write"
	// ReplicaKeepsTwo removes a slow replica only if two others remain (SAFETY §1.59).
	ReplicaKeepsTwo Rule = "replica-keeps-two"
	// ReplicaProvesSpeed keeps a slow replica out of the in-sync set until it is fast (SAFETY §1.60).
	ReplicaProvesSpeed Rule = "replica-proves-speed"
	// ResyncBacksOff spaces out the attempts of a failing resync (SAFETY §1.61).
	ResyncBacksOff Rule = "resync-backs-off"
	// ResyncHoldsNoLock releases a range while its resync waits for the replica (SAFETY §1.62).
	ResyncHoldsNoLock Rule = "resync-holds-no-lock"
	// ResyncSlowsHosts slows the hosts down for a returning replica that falls behind (SAFETY §1.66).
	ResyncSlowsHosts Rule = "resync-slows-hosts"
	// ResyncKeepsMarks keeps a chunk dirty that was marked during its comparison (SAFETY §1.63).
	ResyncKeepsMarks Rule = "resync-keeps-marks"
	// ReplicaAgreesLease makes a lease last only as long as the granting replica has stated (SAFETY §1.64).
	ReplicaAgreesLease Rule = "replica-agrees-lease"
	// ReplicaRemembersLease makes a restarted replica wait for the long leases of its predecessor
	// (SAFETY §1.65).
	ReplicaRemembersLease Rule = "replica-remembers-lease"
	// ReplicaFlushesLater lets a flush share only a flush that has not begun (SAFETY §1.67).
	ReplicaFlushesLater Rule = "replica-flushes-later"
	// ReplicaTracksCaches skips a flush only if no replica may have an unflushed write (SAFETY §1.68).
	ReplicaTracksCaches Rule = "replica-tracks-caches"
	// ReplicaConfirmsFlushes never skips a flush on a machine that can be paused (SAFETY §1.69).
	ReplicaConfirmsFlushes Rule = "replica-confirms-flushes"
)

// The rules of the replacement of a node.
const (
	// ReplaceNeedsFence removes the replicas of a node only after its fence is committed (SAFETY §11.7).
	ReplaceNeedsFence Rule = "replace-needs-fence"
	// ReplaceConfirmsLosses gives up only the data that the operator has named (SAFETY §11.8).
	ReplaceConfirmsLosses Rule = "replace-confirms-losses"
)

// The rules of placement.
const (
	// PathsNeedInSync keeps the paths of hosts from making an outdated replica a candidate for the
	// primary (SAFETY §12.1).
	PathsNeedInSync Rule = "paths-need-in-sync"
	// GroupMovesTogether requests the move of all volumes of a group in one log entry (SAFETY §12.2).
	GroupMovesTogether Rule = "group-moves-together"
	// GroupKeepsSurvivor delays a change that leaves a group no common in-sync node (SAFETY §12.3).
	GroupKeepsSurvivor Rule = "group-keeps-survivor"
	// MoveStrandsNoHost prevents a planned move from taking a volume from a host (SAFETY §12.4).
	MoveStrandsNoHost Rule = "move-strands-no-host"
	// MoveBacksOff spaces out the moves that follow hosts (SAFETY §12.5).
	MoveBacksOff Rule = "move-backs-off"
)

// CSIChecksGrant keeps a Kubernetes node from logging in again under the device of a volume that
// was taken from it (SAFETY §4.12).
const CSIChecksGrant Rule = "csi-checks-grant"

// Point names a place in the code at which a test can crash the process, to check how the other
// processes react.
type Point string

// The crash points. With the build tag `mutations`, BLOCKHOUSE_CRASH selects one.
const (
	// ReserveDecided is reached when the leader has committed a reservation request but has not
	// responded yet.
	ReserveDecided Point = "reserve-decided"
)
