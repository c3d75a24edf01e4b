package api

import "time"

// Paths of the web console. Package webui describes the further requests that only a browser makes.
const (
	PathWeb            = "/v1/web"
	PathWebStatus      = PathWeb + "/status"
	PathWebSession     = PathWeb + "/session"
	PathWebSessions    = PathWeb + "/sessions"
	PathWebLinks       = PathWeb + "/links"
	PathWebUsers       = PathWeb + "/users"
	PathWebNames       = PathWeb + "/names"
	PathWebCertificate = PathWeb + "/certificate"
	PathWebDisable     = PathWeb + "/disable"
)

// These are the routes for the web console.
var (
	RouteGetWebStatus = declare[None, WebStatus]("GET", PathWebStatus, ForReaders, view,
		"returns the address and state of each node's web console")
	RouteCreateWebLink = declare[WebLinkCreate, WebLink]("POST", PathWebLinks, ForAdmins, privileged,
		"creates a one-time link that sets a password; the first link enables the web console")
	RouteDisableWeb = declare[Empty, Done]("POST", PathWebDisable, ForAdmins, routine,
		"stops the web console on all nodes and closes all sessions; the next link enables it again")
	RouteGetWebSession = declare[None, WebSession]("GET", PathWebSession, ForReaders, view,
		"returns the caller's session; only for browsers")
	RouteListWebSessions = declare[None, List[WebLogin]]("GET", PathWebSessions, ForAdmins, view,
		"lists the open sessions of the web console")
	RouteCloseWebSession = declare[ByID, Done]("DELETE", PathWebSessions+"/{id}", ForAdmins, routine,
		"closes a session of the web console")
	RouteListWebUsers = declare[None, List[WebUser]]("GET", PathWebUsers, ForReaders, view,
		"lists the users that have a password")
	RouteRemoveWebUser = declare[ByName, Done]("DELETE", PathWebUsers+"/{name}", ForAdmins, critical,
		"deletes the user's password, second factor and sessions; the user keeps its certificates")
	RouteLogOutWebUser = declare[ByName, Done]("DELETE", PathWebUsers+"/{name}/sessions", ForAdmins, privileged,
		"closes all sessions of the user")
	RouteResetSecondFactor = declare[ByName, Done]("DELETE", PathWebUsers+"/{name}/totp", ForAdmins, critical,
		"deletes the user's second factor")
	RouteAddWebName = declare[WebName, Done]("POST", PathWebNames, ForAdmins, privileged,
		"adds a host name under which browsers may open the web console")
	RouteRemoveWebName     = declare[ByName, Done]("DELETE", PathWebNames+"/{name}", ForAdmins, routine, "")
	RouteSetWebCertificate = declare[WebCertificateSet, WebCertificate]("POST", PathWebCertificate, ForRoot, shellOnly,
		"selects the TLS certificate of the receiving node's web console")
)

// The reasons of errors that only the web console returns.
const (
	// ReasonNoSession means that the browser has no valid session and must log in.
	ReasonNoSession Reason = "no_session"
	// ReasonPasswordRequired means that the user must enter the password again, because the session
	// is locked or the request needs a recent password.
	ReasonPasswordRequired Reason = "password_required"
	// ReasonConfirmRequired means that the confirmation of a destructive request is missing or wrong.
	ReasonConfirmRequired Reason = "confirm_required"
	// ReasonNotForBrowsers means that the request is never allowed in the web console.
	ReasonNotForBrowsers Reason = "not_for_browsers"
	// ReasonLoginFailed means that the name, the password or the one-time code is wrong.
	ReasonLoginFailed Reason = "login_failed"
	// ReasonCodeRequired means that the user has a second factor, and the request has no code.
	ReasonCodeRequired Reason = "code_required"
	// ReasonLinkInvalid means that a one-time link was already used, has expired or never existed.
	ReasonLinkInvalid Reason = "link_invalid"
)

// HeaderConfirm carries the name that a user of the web console has typed to confirm a destructive
// request, percent-encoded.
const HeaderConfirm = "X-Blockhouse-Confirm"

// WebStatus describes the web console of the cluster.
type WebStatus struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	// Enabled reports whether the nodes serve the console.
	Enabled bool `json:"enabled" yaml:"enabled"`
	// Node is the node that has responded.
	Node string `json:"node" yaml:"node"`
	// Stale reports that the node has no quorum, so the other nodes may no longer be as described.
	Stale bool `json:"stale,omitempty" yaml:"stale,omitempty"`
	// Consoles has one entry for each node that serves the console or has failed to.
	Consoles []WebConsole `json:"consoles" yaml:"consoles"`
	// Names lists the host names that an administrator has added.
	Names []WebName `json:"names" yaml:"names"`
}

// WebConsole is the web console of one node, as that node has last reported it.
type WebConsole struct {
	Node string `json:"node" yaml:"node"`
	// URL is the console's origin, such as https://192.0.2.11:7426.
	URL string `json:"url" yaml:"url"`
	// Online reports whether the node is an active member, according to the responding node.
	Online bool `json:"online" yaml:"online"`
	// Error is the reason why the node does not serve the console. It is empty if the node does.
	Error       string         `json:"error,omitempty" yaml:"error,omitempty"`
	Certificate WebCertificate `json:"certificate,omitzero" yaml:"certificate,omitempty"`
}

// WebCertificate describes the TLS certificate of a node's web console.
type WebCertificate struct {
	// Fingerprint is the SHA-256 of the certificate, as pairs of hex digits separated by colons.
	Fingerprint string    `json:"fingerprint" yaml:"fingerprint"`
	Expires     time.Time `json:"expires" yaml:"expires"`
	// File is the path of the certificate on the node. It is empty for a self-signed certificate
	// that the node has generated.
	File string `json:"file,omitempty" yaml:"file,omitempty"`
	// Error is the reason why the node cannot use the present contents of the configured files.
	Error string `json:"error,omitempty" yaml:"error,omitempty"`
}

// WebCertificateSet names the PEM files that contain a node's certificate chain and key. The node
// reloads the files when they change. If both paths are empty, it uses a self-signed certificate.
type WebCertificateSet struct {
	CertFile string `json:"cert_file,omitempty" audit:"show"`
	KeyFile  string `json:"key_file,omitempty" audit:"show"`
}

// WebName is a host name under which browsers may open the web console. IP addresses and the names
// of the nodes are always accepted.
type WebName struct {
	Name string `json:"name" yaml:"name" audit:"show"`
	// Node, if it is set, makes Name the host in the URL of that node's console.
	Node string `json:"node,omitempty" yaml:"node,omitempty" audit:"show"`
}

// WebLinkCreate requests a one-time link.
type WebLinkCreate struct {
	// User is the user whose password the link sets. If the user does not exist, the link creates
	// it. If User is empty, the person who opens the link chooses the name of a new user.
	User string `json:"user,omitempty" audit:"show"`
	// Role is the role of a new user. It defaults to admin if User is empty, is required for a User
	// that does not exist, and is refused for one that does.
	Role Role `json:"role,omitempty" audit:"show"`
	// ValidFor is the lifetime of the link. 0 means ten minutes, and the maximum is seven days.
	ValidFor time.Duration `json:"valid_for_ns,omitempty"`
}

// WebLink is a one-time link. It is a secret, and the cluster stores only its hash.
type WebLink struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	// Path completes the URL of any node's console to the link.
	Path    string    `json:"path" yaml:"path"`
	User    string    `json:"user,omitempty" yaml:"user,omitempty"`
	Role    Role      `json:"role" yaml:"role"`
	Expires time.Time `json:"expires" yaml:"expires"`
	// URL and Fingerprint are the complete link to one node and the fingerprint of that node's
	// certificate. Only clusteradm sets them.
	URL         string `json:"url,omitempty" yaml:"url,omitempty"`
	Fingerprint string `json:"fingerprint,omitempty" yaml:"fingerprint,omitempty"`
}

// WebUser is a user that can log in to the web console.
type WebUser struct {
	Name string `json:"name" yaml:"name"`
	Role Role   `json:"role" yaml:"role"`
	// TOTP reports whether a login also needs a one-time code (RFC 6238).
	TOTP      bool      `json:"totp" yaml:"totp"`
	Sessions  int       `json:"sessions" yaml:"sessions"`
	LastLogin time.Time `json:"last_login" yaml:"last_login"`
}

// WebLogin is an open session of the web console, as an administrator sees it.
type WebLogin struct {
	// ID is also the credential in the session's audit entries.
	ID   string `json:"id" yaml:"id"`
	User string `json:"user" yaml:"user"`
	// Address is the IP address from which the user has logged in.
	Address    string    `json:"address" yaml:"address"`
	Created    time.Time `json:"created" yaml:"created"`
	LastActive time.Time `json:"last_active" yaml:"last_active"`
	Expires    time.Time `json:"expires" yaml:"expires"`
}

// WebLock is the reason why a session can only read.
type WebLock string

// The reasons why a session is locked. The user's password unlocks it, if the cluster has quorum.
const (
	WebLockIdle     WebLock = "idle"      // the user has been inactive, or entered the password long ago
	WebLockMoved    WebLock = "moved"     // the browser has continued a session from another node
	WebLockNoQuorum WebLock = "no_quorum" // the user logged in while the node had no quorum
)

// WebSession describes the session of the calling browser.
type WebSession struct {
	APIVersion string `json:"apiVersion"`
	// ID identifies the session in the list of sessions and in the audit log.
	ID   string `json:"id"`
	User string `json:"user"`
	Role Role   `json:"role"`
	TOTP bool   `json:"totp"`
	// Locked is set if the session can only read until the user enters the password.
	Locked WebLock `json:"locked,omitempty"`
	// LocksAt is when the session becomes locked unless the user is active. It is zero if the
	// session is locked.
	LocksAt time.Time `json:"locks_at,omitzero"`
	Expires time.Time `json:"expires"`
	// Now is the node's time, so that a page need not trust the browser's clock.
	Now time.Time `json:"now"`
	// Cluster and Node are the names of the cluster and of the node that serves the page.
	Cluster string `json:"cluster"`
	Node    string `json:"node"`
	// Others lists the consoles of the other nodes.
	Others []WebPeer `json:"others"`
}

// WebPeer is the web console of another node.
type WebPeer struct {
	Node string `json:"node"`
	// URL is the console's origin.
	URL string `json:"url"`
	// Online reports whether the node is an active member, according to the responding node.
	Online bool `json:"online"`
	// Continue, followed by a percent-encoded path such as %2Fvolumes%2Fdb, is a link that opens
	// that page on the other node without a new login. It contains a secret that grants read access.
	Continue string `json:"continue"`
}
