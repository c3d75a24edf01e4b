package api

import "time"

// PathAudit is the path of the audit log.
const PathAudit = "/v1/audit"

// RouteListAudit lists the entries of the audit log.
var RouteListAudit = declare[AuditQuery, List[AuditEntry]]("GET", PathAudit, ForReaders, watched.strictQuery(),
	"the newest entries, oldest first; ?limit=N (default 100), ?before=SEQ, ?since=TIME (RFC 3339), ?principal=NAME")

// AuditQuery selects entries of the audit log.
type AuditQuery struct {
	// Before selects the entries with a lower sequence number.
	Before uint64 `query:"before,positive"`
	// Since selects the entries from that time on.
	Since time.Time `query:"since"`
	// Principal selects the entries of one user, host, tenant, node or login name.
	Principal string `query:"principal,allowempty"`
	// List is nil unless the request has a parameter of a ListQuery.
	List *ListQuery
}

// AuditOK is the Result of a request that succeeded.
const AuditOK = "ok"

// AuditStarted is the Result of an entry that is written before a request to leave runs, because
// the node cannot write to the cluster afterwards. If the request fails, a second entry has the
// error.
const AuditStarted = "started"

// AuditEntry records a request that changes something or returns a secret.
type AuditEntry struct {
	Seq  uint64        `json:"seq" yaml:"seq"` // rises with every entry
	Time time.Time     `json:"time" yaml:"time"`
	Kind PrincipalKind `json:"kind" yaml:"kind"`
	Name string        `json:"name" yaml:"name"`
	// Credential is the ID of the credential that the principal used. Root has none.
	Credential string `json:"credential,omitempty" yaml:"credential,omitempty"`
	// Login is the account with which the person behind root logged in, if the kernel knows it.
	Login string `json:"login,omitempty" yaml:"login,omitempty"`
	// Address is the IP address of the client, or "local" for the node's socket.
	Address string `json:"address" yaml:"address"`
	// Node is the node that received the request.
	Node   string `json:"node" yaml:"node"`
	Method string `json:"method" yaml:"method"`
	Path   string `json:"path" yaml:"path"` // with the query
	// Request is the request's JSON document with its secrets masked. A long one is cut off.
	Request string `json:"request,omitempty" yaml:"request,omitempty"`
	// Result is AuditOK, AuditStarted or the Code of the error.
	// After "timeout", the change may have been made.
	Result string `json:"result" yaml:"result"`
	Reason Reason `json:"reason,omitempty" yaml:"reason,omitempty"`
}
