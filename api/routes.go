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
	// ForHosts are operators, administrators, hosts for their own disks, and tenants for the disks of
	// their own hosts.
	ForHosts Who = "hosts"
	// ForAdmins are administrators.
	ForAdmins Who = "admins"
	// ForAdminsAndTenants are administrators, and tenants for their own objects.
	ForAdminsAndTenants Who = "admins+tenants"
	// ForOwner are administrators with a certificate, and root on the node that receives the request.
	// The request is about that node.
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
	{"GET", "/healthz", ForAnyone, nil, nil, "the process answers"},
	{"GET", "/readyz", ForReaders, nil, nil, "the node has a lease and may use the storage"},
	{"GET", "/metrics", ForReaders, nil, nil, "for Prometheus"},

	{"GET", PathStatus, ForReaders, nil, Status{}, ""},
	{"GET", PathEvents, ForReaders, nil, Event{},
		"server-sent events: those that the node remembers, then new ones; ?follow=0 ends before these"},
	{"GET", PathStats, ForReaders, nil, Stats{}, "every storage node is asked; ?node=NAME: only that one"},

	{"POST", PathInit, ForOwner, Init{}, Done{}, "only before the node is a member"},
	{"POST", PathJoin, ForOwner, Join{}, Done{}, "only before the node is a member"},
	{"POST", PathLeave, ForOwner, Leave{}, Done{}, ""},
	{"GET", PathTokens, ForReaders, nil, List[Token]{}, "without their secrets"},
	{"POST", PathTokens, ForAdmins, TokenCreate{}, Token{}, ""},
	{"DELETE", PathTokens + "/{id}", ForAdmins, nil, Done{}, ""},

	{"GET", PathNodes, ForReaders, nil, List[Node]{}, ""},
	{"GET", PathNodes + "/{name}", ForReaders, nil, Node{}, ""},
	{"DELETE", PathNodes + "/{name}", ForAdmins, nil, Done{}, "a node that left or is fenced"},
	{"POST", PathNodes + "/{name}/address", ForOwner, NodeAddress{}, Done{},
		"where the asked node finds it now; needs no quorum"},
	{"POST", PathNodeSecrets, ForAdmins, NodeSecretSet{}, Done{}, ""},
	{"GET", PathNodeSecret, ForRoot, nil, NodeSecret{}, "of the node that is asked"},

	{"GET", PathQuorum, ForReaders, nil, Quorum{}, ""},
	{"POST", PathArbiter, ForAdmins, ArbiterSet{}, Done{}, ""},
	{"POST", PathExpected, ForAdmins, ExpectedVotes{}, Done{}, ""},
	{"GET", PathForce, ForReaders, nil, ForcePlan{}, "what the POST would mean now"},
	{"POST", PathForce, ForRoot, Force{}, Done{}, "the log of the node that is asked becomes that of the cluster"},
	{"GET", PathUpgrade, ForReaders, nil, Upgrade{}, ""},
	{"POST", PathUpgrade, ForAdmins, nil, Done{}, "the newest cluster format that every member knows is in force"},

	{"GET", PathKeys, ForReaders, nil, KeyChange{}, "how far the last change of the cluster's keys is"},
	{"POST", PathKeys, ForAdmins, RotateKeys{}, KeyChange{},
		"answered when the change has begun; one that is under way goes on"},
	{"POST", PathCertificate, ForAdmins, CertificateRequest{}, Certificate{},
		"for an administrator on another machine"},

	{"POST", PathSave, ForAdmins, Save{}, Saved{}, "what a restore needs"},
	{"POST", PathRestorePlan, ForRoot, Restore{}, RestorePlan{}, "only where the cluster's log is lost"},
	{"POST", PathRestore, ForRoot, Restore{}, Done{}, "only where the cluster's log is lost"},

	{"GET", PathVolumes, ForReadersAndTenants, nil, List[Volume]{}, ""},
	{"POST", PathVolumes, ForOperatorsAndTenants, VolumeCreate{}, Volume{}, "answered when the copies are made"},
	{"GET", PathVolumes + "/{name}", ForReadersAndTenants, nil, Volume{}, ""},
	{"DELETE", PathVolumes + "/{name}", ForAdminsAndTenants, nil, Done{}, "?now=1: it cannot be taken back"},
	{"GET", PathDeleted, ForReaders, nil, List[DeletedVolume]{}, "that can be taken back"},
	{"DELETE", PathDeleted + "/{name}", ForAdmins, nil, Done{}, "by name or uuid; its copies are erased"},
	{"POST", PathDeleted + "/{name}/undelete", ForOperators, VolumeUndelete{}, Volume{}, "by name or uuid"},
	{"GET", PathLost, ForReaders, nil, List[LostVolume]{}, "of which nodes have files, and the log knows nothing"},
	{"POST", PathLost + "/{name}/adopt", ForAdmins, VolumeAdopt{}, Volume{}, "by name or uuid"},
	{"POST", PathVolumes + "/{name}/scrub", ForOperators, VolumeScrub{}, Done{}, ""},
	{"POST", PathVolumes + "/{name}/verify", ForOperators, VolumeScrub{}, Done{}, "the in-sync copies are compared"},
	{"POST", PathVolumes + "/{name}/handover", ForOperators, VolumeHandover{}, Done{},
		"answered when the other node serves it"},
	{"POST", PathVolumes + "/{name}/replicas", ForOperators, ReplicaAdd{}, Done{}, ""},
	{"DELETE", PathVolumes + "/{name}/replicas/{node}", ForOperators, nil, Done{}, ""},
	{"POST", PathVolumes + "/{name}/resize", ForOperatorsAndTenants, VolumeResize{}, Volume{},
		"answered when every in-sync copy has the size"},
	{"POST", PathVolumes + "/{name}/limit", ForOperatorsAndTenants, VolumeLimits{}, Volume{}, "what is 0 has no limit"},
	{"POST", PathVolumes + "/{name}/cache", ForOperators, VolumeCache{}, Volume{}, "write-back is refused while a host is logged in"},
	{"POST", PathVolumes + "/{name}/force", ForAdmins, VolumeForce{}, Done{}, "a new lineage from one copy"},

	{"GET", PathTargets, ForReaders, nil, List[Target]{}, ""},
	{"POST", PathTargets, ForOperators, TargetCreate{}, Target{}, ""},
	{"GET", PathTargets + "/{iqn}", ForReaders, nil, Target{}, ""},
	{"POST", PathTargets + "/{iqn}", ForOperators, TargetSet{}, Target{}, ""},
	{"DELETE", PathTargets + "/{iqn}", ForAdmins, nil, Done{}, ""},
	{"GET", PathLUNs, ForReaders, nil, List[LUN]{}, ""},
	{"POST", PathLUNs, ForOperators, LUNCreate{}, LUN{}, ""},
	{"POST", PathLUNs + "/{iqn}/{n}", ForOperators, LUNSet{}, LUN{}, ""},
	{"DELETE", PathLUNs + "/{iqn}/{n}", ForAdmins, nil, Done{}, ""},
	{"POST", PathACLs, ForOperators, ACLChange{}, Target{}, ""},
	{"GET", PathAccounts, ForOperators, nil, List[Account]{}, "without their secrets"},
	{"POST", PathAccounts, ForOperators, AccountCreate{}, Account{}, ""},
	{"DELETE", PathAccounts + "/{name}", ForOperators, nil, Done{},
		"?force=1: although a target then asks for nothing"},
	{"POST", PathBindings, ForOperators, AccountBind{}, Account{}, ""},
	{"GET", PathSessions, ForReaders, nil, List[Session]{}, ""},
	{"DELETE", PathSessions + "/{node}/{tsih}", ForOperators, nil, Done{}, "the initiator may log in again"},
	{"GET", PathReservations, ForReaders, nil, List[Reservation]{}, ""},
	{"GET", PathLockspaces, ForReaders, nil, List[Lockspace]{}, ""},
	{"GET", PathFilesystems, ForReaders, nil, List[Filesystem]{}, ""},

	{"GET", PathFence, ForReaders, nil, List[Fence]{}, ""},
	{"GET", PathFenceHistory, ForReaders, nil, List[FenceEvent]{}, ""},
	{"POST", PathFenceAck, ForAdmins, FenceAck{}, Done{}, ""},
	{"GET", PathFenceDevices, ForReaders, nil, List[FenceDevice]{}, "without their secrets"},
	{"POST", PathFenceDevices, ForAdmins, FenceDeviceSet{}, FenceDevice{}, ""},
	{"DELETE", PathFenceDevices + "/{name}", ForAdmins, nil, Done{}, ""},
	{"GET", PathFenceMethods, ForReaders, nil, List[FenceMethods]{}, ""},
	{"POST", PathFenceMethods, ForAdmins, FenceMethods{}, FenceMethods{}, ""},
	{"POST", PathFenceRun, ForAdmins, FenceRun{}, Done{}, ""},
	{"POST", PathFenceTest, ForAdmins, FenceTest{}, FenceTested{}, ""},
	{"POST", PathFenceUnfence, ForAdmins, Unfence{}, FenceTested{}, ""},
	{"GET", PathClusterConf, ForReaders, nil, ClusterConfExport{},
		"?secrets=1, for administrators: with the devices' passwords"},
	{"POST", PathClusterConf, ForAdmins, ClusterConfImport{}, ClusterConfImported{}, ""},
}

// serve adds the routes of a feature to Routes. The feature's file calls it from init.
func serve(r ...Route) { Routes = append(Routes, r...) }
