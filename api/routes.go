package api

// These are the routes for nodes, quorum, volumes, targets and fencing.
var (
	RouteHealthz = declare[None, RawBody]("GET", "/healthz", ForAnyone, view.browser(BrowserNever),
		"succeeds if the process is running")
	RouteReadyz = declare[None, RawBody]("GET", "/readyz", ForReaders, view.browser(BrowserNever),
		"succeeds if the node has a lease and may use the storage")
	RouteMetrics = declare[None, RawBody]("GET", "/metrics", ForReaders, view.browser(BrowserNever),
		"returns metrics in the Prometheus format")

	RouteGetStatus = declare[None, Status]("GET", PathStatus, ForReaders, view, "")
	RouteEvents    = declare[EventQuery, Event]("GET", PathEvents, ForReaders, view.kind(KindEvents),
		"streams the node's recent events and then new ones as server-sent events; ?follow=0 returns only the recent events; "+
			"?last=N limits the recent events to the newest N")
	RouteGetStats = declare[StatsQuery, Stats]("GET", PathStats, ForReaders, view,
		"queries all storage nodes; ?node=NAME queries only that node")

	RouteInit        = declare[Init, Done]("POST", PathInit, ForOwner, shellOnly, "the node must not be a member of a cluster")
	RouteJoin        = declare[Join, Done]("POST", PathJoin, ForOwner, shellOnly, "the node must not be a member of a cluster")
	RouteLeave       = declare[Leave, Done]("POST", PathLeave, ForOwner, shellOnly.audit(AuditTwice), "")
	RouteListTokens  = declare[None, List[Token]]("GET", PathTokens, ForReaders, watched, "omits the secrets")
	RouteCreateToken = declare[TokenCreate, Token]("POST", PathTokens, ForAdmins, privileged, "")
	RouteRevokeToken = declare[ByID, Done]("DELETE", PathTokens+"/{id}", ForAdmins, routine, "")

	RouteListNodes  = declare[None, List[Node]]("GET", PathNodes, ForReaders, watched, "")
	RouteGetNode    = declare[ByName, Node]("GET", PathNodes+"/{name}", ForReaders, watched, "")
	RouteRemoveNode = declare[ByName, Done]("DELETE", PathNodes+"/{name}", ForAdmins, destructive,
		"the node must have left or be fenced")
	RouteSetNodeAddress = declare[Named[NodeAddress], Done]("POST", PathNodes+"/{name}/address", ForOwner, shellOnly,
		"sets the address at which the receiving node contacts the named node; works without quorum")
	RouteSetNodeSecrets = declare[NodeSecretSet, Done]("POST", PathNodeSecrets, ForAdmins, privileged, "")
	RouteGetNodeSecret  = declare[None, NodeSecret]("GET", PathNodeSecret, ForRoot, shellOnly,
		"returns the CHAP secret of the receiving node")

	RouteGetQuorum        = declare[None, Quorum]("GET", PathQuorum, ForReaders, watched, "")
	RouteSetArbiter       = declare[ArbiterSet, Done]("POST", PathArbiter, ForAdmins, privileged, "")
	RouteSetExpectedVotes = declare[ExpectedVotes, Done]("POST", PathExpected, ForAdmins, privileged, "")
	RoutePlanForcedQuorum = declare[None, ForcePlan]("GET", PathForce, ForReaders, view,
		"previews the effects of a forced quorum")
	RouteForceQuorum = declare[Force, Done]("POST", PathForce, ForRoot, shellOnly,
		"forces quorum; the Raft log of the receiving node becomes the cluster's log")
	RouteGetUpgrade = declare[None, Upgrade]("GET", PathUpgrade, ForReaders, watched, "")
	RouteRunUpgrade = declare[None, Done]("POST", PathUpgrade, ForAdmins, destructive,
		"activates the newest cluster format that all members support")
	RouteMigrate = declare[Migrate, Done]("POST", PathMigration, ForRoot, shellOnly,
		"migrates a stopped cluster of an older release without the named members; the node must be waiting for them")

	RouteGetKeyRotation = declare[None, KeyChange]("GET", PathKeys, ForReaders, watched,
		"returns the progress of the latest key rotation")
	RouteRotateKeys = declare[RotateKeys, KeyChange]("POST", PathKeys, ForAdmins, critical,
		"returns when the rotation has started; a rotation that is already in progress continues")
	RouteCreateAdminCertificate = declare[CertificateRequest, Certificate]("POST", PathCertificate, ForAdmins, shellOnly,
		"issues a certificate for a remote administrator")

	RouteSaveCluster = declare[Save, Saved]("POST", PathSave, ForAdmins, shellOnly,
		"returns a backup of the cluster's configuration and keys")
	RoutePlanRestore = declare[Restore, RestorePlan]("POST", PathRestorePlan, ForRoot, withSavedCluster.audit(AuditNever),
		"only for a cluster that has lost its Raft log")
	RouteImportVolumeKeys = declare[VolumeKeyImport, Done]("POST", PathVolumeKeys, ForRoot, withSavedCluster,
		"imports the master keys of a saved cluster")
	RouteRestoreCluster = declare[Restore, Done]("POST", PathRestore, ForRoot, withSavedCluster,
		"only for a cluster that has lost its Raft log")

	RouteListVolumes = declare[VolumeQuery, List[Volume]]("GET", PathVolumes, ForReadersAndTenants, watched,
		"?selector=TERMS selects volumes by their labels, and ?tenant=NAME by their tenant")
	RouteCreateVolume = declare[VolumeCreate, Volume]("POST", PathVolumes, ForOperatorsAndTenants, routine,
		"returns when the replicas have been created")
	RouteGetVolume    = declare[ByName, Volume]("GET", PathVolumes+"/{name}", ForReadersAndTenants, watched, "")
	RouteDeleteVolume = declare[VolumeDelete, Done]("DELETE", PathVolumes+"/{name}", ForAdminsAndTenants, destructive,
		"?now=1 erases the volume immediately, so it cannot be undeleted")
	RouteListDeletedVolumes = declare[None, List[DeletedVolume]]("GET", PathDeleted, ForReaders, watched,
		"lists the volumes that can be undeleted")
	RoutePurgeVolume = declare[ByName, Done]("DELETE", PathDeleted+"/{name}", ForAdmins, destructive,
		"erases the replicas; accepts a name or a UUID")
	RouteUndeleteVolume = declare[Named[VolumeUndelete], Volume]("POST", PathDeleted+"/{name}/undelete", ForOperators,
		routine, "accepts a name or a UUID")
	RouteListLostVolumes = declare[None, List[LostVolume]]("GET", PathLost, ForReaders, view,
		"lists the volumes that have files on nodes but are not in the cluster state, and the set-aside replicas")
	RouteDiscardLostVolume = declare[ByName, Done]("DELETE", PathLost+"/{name}", ForAdmins, destructive,
		"erases a set-aside replica; accepts a name or a UUID")
	RouteAdoptVolume = declare[Named[VolumeAdopt], Volume]("POST", PathLost+"/{name}/adopt", ForAdmins, routine,
		"accepts a name or a UUID")
	RouteScrubVolume  = declare[Named[VolumeScrub], Done]("POST", PathVolumes+"/{name}/scrub", ForOperators, routine, "")
	RouteVerifyVolume = declare[Named[VolumeScrub], Done]("POST", PathVolumes+"/{name}/verify", ForOperators, routine,
		"compares the in-sync replicas")
	RouteHandOverVolume = declare[Named[VolumeHandover], Done]("POST", PathVolumes+"/{name}/handover", ForOperators,
		routine, "returns when the new primary is serving the volume")
	RouteAddReplica = declare[ReplicaAddition, Done]("POST", PathVolumes+"/{name}/replicas", ForOperators,
		routine.raisedBy("discard_snapshots", ForOperators, privileged),
		"?discard_snapshots=1 is as for the removal of a replica, if a broken replica is recreated on its node")
	RouteRemoveReplica = declare[ReplicaRemove, Done]("DELETE", PathVolumes+"/{name}/replicas/{node}", ForOperators,
		destructive.raisedBy("discard_snapshots", ForOperators, critical),
		"?discard_snapshots=1 accepts the loss of snapshots that no other replica has, and requires an administrator")
	RouteResizeVolume = declare[Named[VolumeResize], Volume]("POST", PathVolumes+"/{name}/resize", ForOperatorsAndTenants,
		routine, "returns when all in-sync replicas have the new size")
	RouteSetVolumeSettings = declare[Named[VolumeSettings], Volume]("POST", PathVolumes+"/{name}/settings", ForOperators,
		routine, "changes the given settings, and keeps the others")
	RouteLimitVolume = declare[Named[VolumeLimits], Volume]("POST", PathVolumes+"/{name}/limit", ForOperatorsAndTenants,
		routine, "a value of 0 means no limit")
	RouteSetVolumeCache = declare[Named[VolumeCache], Volume]("POST", PathVolumes+"/{name}/cache", ForOperators, routine,
		"write-back is refused while a host is logged in")
	RouteReserveVolume = declare[Named[VolumeReserve], Volume]("POST", PathVolumes+"/{name}/reserve", ForOperators, routine,
		"changes nothing if a running replica does not have the space")
	RouteSetMinInSync = declare[Named[VolumeMinInSync], Volume]("POST", PathVolumes+"/{name}/min-in-sync", ForOperators,
		routine, "refuses to raise the minimum above the number of in-sync replicas")
	RouteForcePromote = declare[Named[VolumeForce], Done]("POST", PathVolumes+"/{name}/force", ForAdmins, privileged,
		"force-promotes one replica, which starts a new history of the volume's data")

	RouteListTargets  = declare[None, List[Target]]("GET", PathTargets, ForReaders, watched, "")
	RouteCreateTarget = declare[TargetCreate, Target]("POST", PathTargets, ForOperators, routine, "")
	RouteGetTarget    = declare[OfTarget[None], Target]("GET", PathTargets+"/{iqn}", ForReaders, watched, "")
	RouteSetTarget    = declare[OfTarget[TargetSet], Target]("POST", PathTargets+"/{iqn}", ForOperators, routine, "")
	RouteDeleteTarget = declare[TargetDelete, Done]("DELETE", PathTargets+"/{iqn}", ForAdmins, destructive,
		"?force=1 also deletes the target's LUNs")
	RouteListLUNs  = declare[None, List[LUN]]("GET", PathLUNs, ForReaders, watched, "")
	RouteCreateLUN = declare[LUNCreate, LUN]("POST", PathLUNs, ForOperators, privileged, "")
	RouteSetLUN    = declare[OfLUN[LUNSet], LUN]("POST", PathLUNs+"/{iqn}/{n}", ForOperators, privileged, "")
	RouteDeleteLUN = declare[OfLUN[None], Done]("DELETE", PathLUNs+"/{iqn}/{n}", ForAdmins,
		destructive.confirm(ConfirmVolumeOfLUN), "")
	RouteChangeACL     = declare[ACLChange, Target]("POST", PathACLs, ForOperators, privileged, "")
	RouteListAccounts  = declare[None, List[Account]]("GET", PathAccounts, ForOperators, view, "omits the secrets")
	RouteCreateAccount = declare[AccountCreate, Account]("POST", PathAccounts, ForOperators, privileged, "")
	RouteDeleteAccount = declare[AccountDelete, Done]("DELETE", PathAccounts+"/{name}", ForOperators, critical,
		"?force=1 deletes the account even if this leaves a target without CHAP authentication")
	RouteBindAccount  = declare[AccountBind, Account]("POST", PathBindings, ForOperators, privileged, "")
	RouteListSessions = declare[SessionQuery, List[Session]]("GET", PathSessions, ForReaders, watched,
		"?brief=1 returns the sessions that the nodes have last reported, without their details, and queries no node")
	RouteKillSession = declare[SessionKill, Done]("DELETE", PathSessions+"/{node}/{tsih}", ForOperators, routine,
		"the initiator may log in again")
	RouteListReservations = declare[None, List[Reservation]]("GET", PathReservations, ForReaders, watched, "")
	RouteListLockspaces   = declare[None, List[Lockspace]]("GET", PathLockspaces, ForReaders, watched, "")
	RouteListFilesystems  = declare[None, List[Filesystem]]("GET", PathFilesystems, ForReaders, watched, "")

	RouteListFences       = declare[None, List[Fence]]("GET", PathFence, ForReaders, watched, "")
	RouteListFenceHistory = declare[None, List[FenceEvent]]("GET", PathFenceHistory, ForReaders, watched, "")
	RouteConfirmFence     = declare[FenceAck, Done]("POST", PathFenceAck, ForAdmins, privileged.confirm(ConfirmFence), "")
	RouteListFenceDevices = declare[None, List[FenceDevice]]("GET", PathFenceDevices, ForReaders, watched,
		"omits the secrets")
	RouteSetFenceDevice    = declare[FenceDeviceSet, FenceDevice]("POST", PathFenceDevices, ForAdmins, privileged.largeBody(), "")
	RouteDeleteFenceDevice = declare[ByName, Done]("DELETE", PathFenceDevices+"/{name}", ForAdmins, critical, "")
	RouteListFenceMethods  = declare[None, List[FenceMethods]]("GET", PathFenceMethods, ForReaders, watched, "")
	RouteSetFenceMethods   = declare[FenceMethods, FenceMethods]("POST", PathFenceMethods, ForAdmins, privileged.largeBody(), "")
	RouteRunFence          = declare[FenceRun, Done]("POST", PathFenceRun, ForAdmins, privileged, "")
	RouteTestFence         = declare[FenceTest, FenceTested]("POST", PathFenceTest, ForAdmins, routine, "")
	RouteUnfence           = declare[Unfence, FenceTested]("POST", PathFenceUnfence, ForAdmins, privileged, "")
	RouteExportClusterConf = declare[ClusterConfQuery, ClusterConfExport]("GET", PathClusterConf, ForReaders,
		view.raisedBy("secrets", ForAdmins, shellOnly),
		"?secrets=1 includes the passwords of fence devices and requires an administrator")
	RouteImportClusterConf = declare[ClusterConfImport, ClusterConfImported]("POST", PathClusterConf, ForAdmins,
		privileged.largeBody(), "")
)

// EventQuery selects the events of a node.
type EventQuery struct {
	// Follow keeps the stream open for new events. The default is true.
	Follow *bool `query:"follow"`
	// Last limits the recent events to that many of the newest ones.
	Last *int `query:"last"`
}

// StatsQuery selects the nodes whose statistics are returned.
type StatsQuery struct {
	// Node is the only node to query.
	Node string `query:"node,allowempty"`
}

// VolumeQuery selects volumes.
type VolumeQuery struct {
	// Selector selects volumes by their labels.
	Selector Selector `query:"selector"`
	// Tenant selects the volumes of one tenant.
	Tenant string `query:"tenant"`
	// List is nil unless the request has a parameter of a ListQuery.
	List *ListQuery
}

// VolumeDelete is the request to delete a volume.
type VolumeDelete struct {
	Name string `path:"name"`
	// Now erases the volume immediately, so that it cannot be undeleted.
	Now bool `query:"now"`
}

// ReplicaAddition is a ReplicaAdd with the parameters of its request.
type ReplicaAddition struct {
	Name string `path:"name"`
	// DiscardSnapshots is as in ReplicaRemove, for a broken replica that is recreated on the same node.
	DiscardSnapshots bool `query:"discard_snapshots"`
	Body             ReplicaAdd
}

// ReplicaRemove is the request to remove a replica of a volume.
type ReplicaRemove struct {
	Name string `path:"name"`
	Node string `path:"node"`
	// DiscardSnapshots accepts the loss of snapshots that no other replica has. It requires an administrator.
	DiscardSnapshots bool `query:"discard_snapshots"`
}

// TargetDelete is the request to delete a target.
type TargetDelete struct {
	IQN string `path:"iqn"`
	// Force also deletes the target's LUNs.
	Force bool `query:"force"`
}

// AccountDelete is the request to delete a CHAP account.
type AccountDelete struct {
	Name string `path:"name"`
	// Force deletes the account even if this leaves a target without CHAP authentication.
	Force bool `query:"force"`
}

// SessionQuery selects how iSCSI sessions are listed.
type SessionQuery struct {
	// Brief returns the sessions that the nodes have last reported, and queries no node.
	Brief bool `query:"brief"`
}

// SessionKill is the request to close an iSCSI session.
type SessionKill struct {
	Node string `path:"node"`
	TSIH string `path:"tsih"`
}

// ClusterConfQuery selects what an export of the cluster's configuration includes.
type ClusterConfQuery struct {
	// Secrets includes the passwords of fence devices and services.
	Secrets bool `query:"secrets"`
}
