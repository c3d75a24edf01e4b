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

// Rules is what a node enforces for a route, in addition to its Who. The zero value of each rule is
// the strictest one.
type Rules struct {
	Audit   AuditRule
	Browser BrowserRule
	Confirm ConfirmRule
	Kind    RouteKind
	// Topic is set if the route can be a topic of PathWatch. All subscribers share one response, so
	// every reader must be allowed to call the route, and must get the same response.
	Topic bool
	// AcceptUnknown makes an unknown query parameter a warning instead of an error.
	AcceptUnknown bool
	// LargeBody lets the document of a user have 4 MiB instead of 256 KiB. Decoding multiplies that size,
	// so it is only for routes of administrators.
	LargeBody bool
	// MaxBody raises the limit on the size of the body further, in bytes. The audit log omits such a body.
	MaxBody int64
	// Format is the cluster format that the route requires for Feature, such as "tenants". It is 0 if
	// the route works in every format that a running cluster can have.
	Format  uint32
	Feature string
	// Raised has stricter rules that a query parameter selects, or is nil.
	Raised *RaisedRules
}

// RaisedRules replaces the callers and the rules of a route if a boolean query parameter is true.
type RaisedRules struct {
	Parameter string
	Who       Who
	Rules     Rules
}

// AuditRule specifies which requests the audit log records.
type AuditRule int

// The rules for the audit log.
const (
	// AuditAlways records each request with its result. A poll (see Poller) counts as AuditDenials.
	AuditAlways AuditRule = iota
	// AuditTwice also records the request before it runs, because the node may be unable to do so afterward.
	AuditTwice
	// AuditDenials records only denied requests, because programs repeat the request all the time.
	AuditDenials
	// AuditNever is for requests that change nothing and return no secret, and for the steps of a
	// transfer whose beginning and end are recorded.
	AuditNever
)

// Poller is implemented by the body of a request that hosts and nodes repeat all the time.
type Poller interface {
	// IsPoll reports whether the request only confirms what the caller already has.
	IsPoll(caller Principal) bool
}

// BrowserRule specifies which sessions of the web console may make a request.
type BrowserRule int

// The rules for browsers.
const (
	// BrowserNever admits no session.
	BrowserNever BrowserRule = iota
	// BrowserRecentPassword admits a session whose user has entered the password within ten minutes.
	BrowserRecentPassword
	// BrowserUnlocked admits a session that is not locked.
	BrowserUnlocked
	// BrowserAny admits every session, even a locked one. It is only for reads.
	BrowserAny
)

// ConfirmRule specifies what the user of a browser must type to confirm a request.
type ConfirmRule int

// The rules for typed confirmations.
const (
	// ConfirmName requires the first parameter in the path, or else the name of the cluster.
	ConfirmName ConfirmRule = iota
	// ConfirmID requires the ID that is the second parameter in the path.
	ConfirmID
	// ConfirmSnapshot requires the name of the snapshot, which the path may identify by its ID.
	ConfirmSnapshot
	// ConfirmVolumeOfLUN requires the name of the volume behind the LUN in the path.
	ConfirmVolumeOfLUN
	// ConfirmFence requires a FenceAck without the shortcuts that the API offers to scripts.
	ConfirmFence
	// ConfirmNothing requires no confirmation.
	ConfirmNothing
)

// RouteKind specifies what a route carries.
type RouteKind int

// The kinds of routes.
const (
	// KindDocument carries one JSON document in each direction, at most.
	KindDocument RouteKind = iota
	// KindEvents responds with server-sent events until the client disconnects.
	KindEvents
	// KindBytes carries the bytes of a volume, in the response of a GET or in the request of a POST.
	KindBytes
	// KindProgress carries a document that a client repeats throughout a transfer.
	KindProgress
)

// Each route starts from one of these presets. They accept unknown query parameters, as releases did.
var (
	// shellOnly is for requests that concern the receiving node, or whose result would outlive a
	// session, such as the cluster's keys or the certificate of a user.
	shellOnly = Rules{AcceptUnknown: true}
	// withSavedCluster is shellOnly for a request that carries the largest backup file in base64.
	withSavedCluster = Rules{AcceptUnknown: true, MaxBody: MaxSaved/3*4 + 4<<20}
	// critical is for changes that are both privileged and destructive.
	critical = shellOnly.browser(BrowserRecentPassword)
	// privileged is for changes that create a credential, grant access, run code as root or override
	// a safety rule.
	privileged = critical.confirm(ConfirmNothing)
	// destructive is for changes that are hard to undo.
	destructive = shellOnly.browser(BrowserUnlocked)
	// routine is for all other changes.
	routine = destructive.confirm(ConfirmNothing)
	// view is for reads that return no secret.
	view = Rules{AcceptUnknown: true, Audit: AuditNever, Browser: BrowserAny, Confirm: ConfirmNothing}
	// watched is view for a route that can be a topic of PathWatch.
	watched = view.topic()
)

func (r Rules) audit(a AuditRule) Rules     { r.Audit = a; return r }
func (r Rules) browser(b BrowserRule) Rules { r.Browser = b; return r }
func (r Rules) confirm(c ConfirmRule) Rules { r.Confirm = c; return r }
func (r Rules) kind(k RouteKind) Rules      { r.Kind = k; return r }
func (r Rules) largeBody() Rules            { r.LargeBody = true; return r }
func (r Rules) topic() Rules                { r.Topic = true; return r }
func (r Rules) strictQuery() Rules          { r.AcceptUnknown = false; return r }

// since declares that a route needs a cluster format, which is a constant of internal/clusterformat.
func (r Rules) since(format uint32, feature string) Rules {
	r.Format, r.Feature = format, feature
	return r
}

func (r Rules) raisedBy(parameter string, who Who, rules Rules) Rules {
	r.Raised = &RaisedRules{parameter, who, rules}
	return r
}
