package api

// Who names the callers of a route. Root on a member counts as an administrator. Root on a witness
// or on an evicted node counts as a viewer, so that people there can see what is wrong.
type Who string

// The callers of routes.
const (
	// ForAnyone includes callers without a certificate.
	ForAnyone Who = "anyone"
	// ForReaders are viewers, operators and administrators.
	ForReaders Who = "readers"
	// ForReadersAndTenants are readers, and tenants for their own objects.
	ForReadersAndTenants Who = "readers+tenants"
	// ForReadersAndTokens are readers, and tenants and hosts for their own objects.
	ForReadersAndTokens Who = "readers+tokens"
	// ForOperators are operators and administrators.
	ForOperators Who = "operators"
	// ForOperatorsAndTenants are operators, administrators, and tenants for their own objects.
	ForOperatorsAndTenants Who = "operators+tenants"
	// ForHosts are operators, administrators, hosts for their own disks, and tenants for the disks
	// of their own hosts.
	ForHosts Who = "hosts"
	// ForAdmins are administrators.
	ForAdmins Who = "admins"
	// ForAdminsAndTenants are administrators, and tenants for their own objects.
	ForAdminsAndTenants Who = "admins+tenants"
	// ForOwner are administrators with a certificate, and root on the node that receives the
	// request. The request is about that node.
	ForOwner Who = "owner"
	// ForRoot is root on the node that receives the request, on its socket.
	ForRoot Who = "root"

	// ForMembers are only nodes that are members in their current incarnation.
	ForMembers Who = "members"
	// ForItself is a node, evicted or not, that makes a request about itself in its current
	// incarnation.
	ForItself Who = "itself"
	// ForApplicants is a node, in any incarnation, that requests its own readmission.
	ForApplicants Who = "applicants"
)

// Route is one request of the API.
type Route struct {
	Method string
	Path   string // {x} is one segment, escaped
	Who    Who
	In     any    // zero value of the request body; nil if there is none
	Out    any    // zero value of the response body; nil if it is not a type of this package
	Text   string // additional documentation
}

// Pattern returns the route as an http.ServeMux pattern.
func (r Route) Pattern() string { return r.Method + " " + r.Path }

// Routes lists all requests that users and applications can make. A request that is not listed is
// not served. A feature that has its own file adds its routes there by calling serve.
var Routes = []Route{
	{"GET", "/healthz", ForAnyone, nil, nil, "succeeds if the process is running"},
	{"GET", "/readyz", ForReaders, nil, nil, "succeeds if the node has a lease and may use the storage"},
	{"GET", "/metrics", ForReaders, nil, nil, "returns metrics in the Prometheus format"},

	{"GET", PathStatus, ForReaders, nil, Status{}, ""},
	{"GET", PathEvents, ForReaders, nil, Event{},
		"streams the node's recent events and then new ones as server-sent events; ?follow=0 returns only the recent events; " +
			"?last=N limits the recent events to the newest N"},
	{"GET", PathStats, ForReaders, nil, Stats{}, "queries all storage nodes; ?node=NAME queries only that node"},

	{"POST", PathInit, ForOwner, Init{}, Done{}, "the node must not be a member of a cluster"},
	{"POST", PathJoin, ForOwner, Join{}, Done{}, "the node must not be a member of a cluster"},
	{"POST", PathLeave, ForOwner, Leave{}, Done{}, ""},
	{"GET", PathTokens, ForReaders, nil, List[Token]{}, "omits the secrets"},
	{"POST", PathTokens, ForAdmins, TokenCreate{}, Token{}, ""},
	{"DELETE", PathTokens + "/{id}", ForAdmins, nil, Done{}, ""},

	{"GET", PathNodes, ForReaders, nil, List[Node]{}, ""},
	{"GET", PathNodes + "/{name}", ForReaders, nil, Node{}, ""},
	{"DELETE", PathNodes + "/{name}", ForAdmins, nil, Done{}, "the node must have left or be fenced"},
	{"POST", PathNodes + "/{name}/address", ForOwner, NodeAddress{}, Done{},
		"sets the address at which the receiving node contacts the named node; works without quorum"},
	{"POST", PathNodeSecrets, ForAdmins, NodeSecretSet{}, Done{}, ""},
	{"GET", PathNodeSecret, ForRoot, nil, NodeSecret{}, "returns the CHAP secret of the receiving node"},

	{"GET", PathQuorum, ForReaders, nil, Quorum{}, ""},
	{"POST", PathArbiter, ForAdmins, ArbiterSet{}, Done{}, ""},
	{"POST", PathExpected, ForAdmins, ExpectedVotes{}, Done{}, ""},
	{"GET", PathForce, ForReaders, nil, ForcePlan{}, "previews the effects of a forced quorum"},
	{"POST", PathForce, ForRoot, Force{}, Done{},
		"forces quorum; the Raft log of the receiving node becomes the cluster's log"},
	{"GET", PathUpgrade, ForReaders, nil, Upgrade{}, ""},
	{"POST", PathUpgrade, ForAdmins, nil, Done{}, "activates the newest cluster format that all members support"},

	{"GET", PathKeys, ForReaders, nil, KeyChange{}, "returns the progress of the latest key rotation"},
	{"POST", PathKeys, ForAdmins, RotateKeys{}, KeyChange{},
		"returns when the rotation has started; a rotation that is already in progress continues"},
	{"POST", PathCertificate, ForAdmins, CertificateRequest{}, Certificate{},
		"issues a certificate for a remote administrator"},

	{"POST", PathSave, ForAdmins, Save{}, Saved{}, "returns a backup of the cluster's configuration and keys"},
	{"POST", PathRestorePlan, ForRoot, Restore{}, RestorePlan{}, "only for a cluster that has lost its Raft log"},
	{"POST", PathVolumeKeys, ForRoot, VolumeKeyImport{}, Done{}, "imports the master keys of a saved cluster"},
	{"POST", PathRestore, ForRoot, Restore{}, Done{}, "only for a cluster that has lost its Raft log"},

	{"GET", PathVolumes, ForReadersAndTenants, nil, List[Volume]{},
		"?selector=TERMS selects volumes by their labels, and ?tenant=NAME by their tenant"},
	{"POST", PathVolumes, ForOperatorsAndTenants, VolumeCreate{}, Volume{},
		"returns when the replicas have been created"},
	{"GET", PathVolumes + "/{name}", ForReadersAndTenants, nil, Volume{}, ""},
	{"DELETE", PathVolumes + "/{name}", ForAdminsAndTenants, nil, Done{},
		"?now=1 erases the volume immediately, so it cannot be undeleted"},
	{"GET", PathDeleted, ForReaders, nil, List[DeletedVolume]{}, "lists the volumes that can be undeleted"},
	{"DELETE", PathDeleted + "/{name}", ForAdmins, nil, Done{}, "erases the replicas; accepts a name or a UUID"},
	{"POST", PathDeleted + "/{name}/undelete", ForOperators, VolumeUndelete{}, Volume{}, "accepts a name or a UUID"},
	{"GET", PathLost, ForReaders, nil, List[LostVolume]{},
		"lists the volumes that have files on nodes but are not in the cluster state, and the set-aside replicas"},
	{"DELETE", PathLost + "/{name}", ForAdmins, nil, Done{}, "erases a set-aside replica; accepts a name or a UUID"},
	{"POST", PathLost + "/{name}/adopt", ForAdmins, VolumeAdopt{}, Volume{}, "accepts a name or a UUID"},
	{"POST", PathVolumes + "/{name}/scrub", ForOperators, VolumeScrub{}, Done{}, ""},
	{"POST", PathVolumes + "/{name}/verify", ForOperators, VolumeScrub{}, Done{}, "compares the in-sync replicas"},
	{"POST", PathVolumes + "/{name}/handover", ForOperators, VolumeHandover{}, Done{},
		"returns when the new primary is serving the volume"},
	{"POST", PathVolumes + "/{name}/replicas", ForOperators, ReplicaAdd{}, Done{}, ""},
	{"DELETE", PathVolumes + "/{name}/replicas/{node}", ForOperators, nil, Done{},
		"?discard_snapshots=1 accepts the loss of snapshots that no other replica has, and requires an administrator"},
	{"POST", PathVolumes + "/{name}/resize", ForOperatorsAndTenants, VolumeResize{}, Volume{},
		"returns when all in-sync replicas have the new size"},
	{"POST", PathVolumes + "/{name}/limit", ForOperatorsAndTenants, VolumeLimits{}, Volume{},
		"a value of 0 means no limit"},
	{"POST", PathVolumes + "/{name}/cache", ForOperators, VolumeCache{}, Volume{},
		"write-back is refused while a host is logged in"},
	{"POST", PathVolumes + "/{name}/reserve", ForOperators, VolumeReserve{}, Volume{},
		"changes nothing if a running replica does not have the space"},
	{"POST", PathVolumes + "/{name}/min-in-sync", ForOperators, VolumeMinInSync{}, Volume{},
		"refuses to raise the minimum above the number of in-sync replicas"},
	{"POST", PathVolumes + "/{name}/force", ForAdmins, VolumeForce{}, Done{},
		"force-promotes one replica, which starts a new history of the volume's data"},

	{"GET", PathTargets, ForReaders, nil, List[Target]{}, ""},
	{"POST", PathTargets, ForOperators, TargetCreate{}, Target{}, ""},
	{"GET", PathTargets + "/{iqn}", ForReaders, nil, Target{}, ""},
	{"POST", PathTargets + "/{iqn}", ForOperators, TargetSet{}, Target{}, ""},
	{"DELETE", PathTargets + "/{iqn}", ForAdmins, nil, Done{}, "?force=1 also deletes the target's LUNs"},
	{"GET", PathLUNs, ForReaders, nil, List[LUN]{}, ""},
	{"POST", PathLUNs, ForOperators, LUNCreate{}, LUN{}, ""},
	{"POST", PathLUNs + "/{iqn}/{n}", ForOperators, LUNSet{}, LUN{}, ""},
	{"DELETE", PathLUNs + "/{iqn}/{n}", ForAdmins, nil, Done{}, ""},
	{"POST", PathACLs, ForOperators, ACLChange{}, Target{}, ""},
	{"GET", PathAccounts, ForOperators, nil, List[Account]{}, "omits the secrets"},
	{"POST", PathAccounts, ForOperators, AccountCreate{}, Account{}, ""},
	{"DELETE", PathAccounts + "/{name}", ForOperators, nil, Done{},
		"?force=1 deletes the account even if this leaves a target without CHAP authentication"},
	{"POST", PathBindings, ForOperators, AccountBind{}, Account{}, ""},
	{"GET", PathSessions, ForReaders, nil, List[Session]{},
		"?brief=1 returns the sessions that the nodes have last reported, without their details, and queries no node"},
	{"DELETE", PathSessions + "/{node}/{tsih}", ForOperators, nil, Done{}, "the initiator may log in again"},
	{"GET", PathReservations, ForReaders, nil, List[Reservation]{}, ""},
	{"GET", PathLockspaces, ForReaders, nil, List[Lockspace]{}, ""},
	{"GET", PathFilesystems, ForReaders, nil, List[Filesystem]{}, ""},

	{"GET", PathFence, ForReaders, nil, List[Fence]{}, ""},
	{"GET", PathFenceHistory, ForReaders, nil, List[FenceEvent]{}, ""},
	{"POST", PathFenceAck, ForAdmins, FenceAck{}, Done{}, ""},
	{"GET", PathFenceDevices, ForReaders, nil, List[FenceDevice]{}, "omits the secrets"},
	{"POST", PathFenceDevices, ForAdmins, FenceDeviceSet{}, FenceDevice{}, ""},
	{"DELETE", PathFenceDevices + "/{name}", ForAdmins, nil, Done{}, ""},
	{"GET", PathFenceMethods, ForReaders, nil, List[FenceMethods]{}, ""},
	{"POST", PathFenceMethods, ForAdmins, FenceMethods{}, FenceMethods{}, ""},
	{"POST", PathFenceRun, ForAdmins, FenceRun{}, Done{}, ""},
	{"POST", PathFenceTest, ForAdmins, FenceTest{}, FenceTested{}, ""},
	{"POST", PathFenceUnfence, ForAdmins, Unfence{}, FenceTested{}, ""},
	{"GET", PathClusterConf, ForReaders, nil, ClusterConfExport{},
		"?secrets=1 includes the passwords of fence devices and requires an administrator"},
	{"POST", PathClusterConf, ForAdmins, ClusterConfImport{}, ClusterConfImported{}, ""},
}

// serve adds the routes of a feature to Routes. The feature's file calls it from init.
func serve(r ...Route) { Routes = append(Routes, r...) }
