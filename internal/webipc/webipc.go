// Package webipc defines the protocol between the control process and the web worker. The worker
// always runs the same binary as its control process and exits with it, so the protocol has no
// version.
//
// The worker inherits its listening socket as file descriptor 3, and reads a stream of Settings
// from its standard input. It sends HTTP requests to the socket SocketName in its working
// directory. A request under /v1/ is the request of a browser. A request under Prefix is a POST of
// the worker itself, for a login or a change to the caller's own account.
package webipc

import "time"

// Heartbeat is how often the worker repeats the request Ready.
const Heartbeat = time.Second

// SocketName is the name of the control process's socket in the worker's working directory.
const SocketName = "control.sock"

// ListenerFD is the file descriptor of the worker's listening socket.
const ListenerFD = 3

// Settings is what the worker needs to know. The control process sends it again after each change.
type Settings struct {
	// UID and GID are the identity that the worker assumes if it is started as root.
	UID, GID            int
	LogLevel, LogFormat string
	Cluster, Node       string
	// Hosts lists the host names that a request may have, in lowercase.
	Hosts []string
	// Cert and Key are the TLS certificate chain and its key, as PEM.
	Cert, Key []byte
}

// These headers carry what the worker knows about a browser.
const (
	// HeaderAddress is the IP address of the browser.
	HeaderAddress = "X-Blockhouse-Browser"
	// HeaderSession is the value of the session cookie. In a response, it is the cookie's new value.
	HeaderSession = "X-Blockhouse-Session"
)

// Prefix starts the path of every request that the worker makes itself.
const Prefix = "/worker/"

// The names of the worker's requests. Except for the first two, a browser makes the corresponding
// request under /v1/web/.
const (
	Ready       = "ready"        // The worker has dropped its privileges and accepts connections.
	Salt        = "salt"         // Login without Key; returns a Password without Key.
	Login       = "login"        // Credentials
	Link        = "link"         // Credentials with Token; returns LinkInfo.
	Enter       = "enter"        // Credentials with Token, Name, New and Code
	Continue    = "continue"     // Credentials with Token
	Logout      = "logout"       // returns api.Done
	Unlock      = "unlock"       // Credentials with Key
	Touch       = "touch"        // no body
	SetPassword = "password"     // Credentials with Key and New
	TOTPBegin   = "totp/begin"   // returns Enrollment
	TOTPEnable  = "totp/enable"  // Credentials with Secret and Code
	TOTPDisable = "totp/disable" // no body
)

// Scheme names the function with which the worker derives keys from new passwords.
const Scheme = "argon2id$v=19$m=19456,t=2,p=1"

// The sizes of a Password's fields, in bytes.
const (
	SaltSize = 16
	KeySize  = 32
)

// Password is a key that the worker has derived from a password. The control process never sees the
// password itself, and spends no time on hashing.
type Password struct {
	Scheme string `json:"scheme"`
	Salt   []byte `json:"salt"`
	Key    []byte `json:"key,omitempty"`
}

// Credentials is the body of the worker's requests. Each request uses some of the fields.
type Credentials struct {
	Name string `json:"name,omitempty"`
	// Key is derived from the user's present password, with the salt that the request Salt returns.
	Key []byte    `json:"key,omitempty"`
	New *Password `json:"new,omitempty"`
	// Code is a one-time code, and Secret is the shared secret of a new second factor.
	Code   string `json:"code,omitempty"`
	Secret string `json:"secret,omitempty"`
	// Token is the secret of a one-time link, or of a session on another node.
	Token string `json:"token,omitempty"`
}

// LinkInfo describes a valid one-time link.
type LinkInfo struct {
	User string `json:"user"` // empty if the person who opens the link chooses the name
	Role string `json:"role"`
	TOTP bool   `json:"totp"` // whether the user must also give a one-time code
}

// Enrollment is a new secret for an authenticator app.
type Enrollment struct {
	Secret string `json:"secret"`
	URI    string `json:"uri"`
	QRSize int    `json:"qr_size"`
	QRPath string `json:"qr_path"`
}
