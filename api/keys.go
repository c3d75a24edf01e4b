package api

import "time"

// Paths of the cluster's keys.
const (
	PathKeys        = "/v1/cluster/keys"        // GET KeyChange, POST RotateKeys
	PathCertificate = "/v1/cluster/admin-certs" // POST CertificateRequest
)

// RotateKeys gives the cluster new keys while it runs: an authority, a key for gossip and one that
// seals the secrets in the log. While a change is under way it goes on with that one.
type RotateKeys struct {
	Without []string `json:"without,omitempty"` // nodes that are away, and have to join anew
	// GiveUp names the volumes whose in-sync replicas may all be on those nodes, with commas between.
	GiveUp string `json:"give_up,omitempty"`
}

// KeyChange is how far the last change of the cluster's keys is. Number 0: there never was one.
type KeyChange struct {
	APIVersion string    `json:"apiVersion"`
	Number     uint64    `json:"number"`
	Phase      string    `json:"phase,omitempty"` // spread, use, done
	Began      time.Time `json:"began,omitzero"`
	Waiting    []KeyWait `json:"waiting"`
	Without    []string  `json:"without,omitempty"`
	// Ends lists the credentials that the rotation invalidates. It is set in the answer to the request
	// that starts or continues the rotation.
	Ends []Credential `json:"ends,omitempty"`
}

// KeyWait is a node that a change of the keys waits for.
type KeyWait struct {
	Node string `json:"node"`
	Away bool   `json:"away"`
	Why  string `json:"why,omitempty"`
}

// CertificateRequest asks for an administrator's certificate.
type CertificateRequest struct {
	Name string `json:"name"`
	CSR  string `json:"csr"` // PEM; the key stays with who asks
}

// Certificate is one that was made, with the authorities that its holder trusts: PEM.
type Certificate struct {
	APIVersion string    `json:"apiVersion"`
	Name       string    `json:"name"`
	Ends       time.Time `json:"ends"`
	Cert       string    `json:"cert"`
	CAs        string    `json:"cas"`
	// Role and Credential, the ID for a renewal or a revocation, are set from cluster format 3 on.
	Role       Role   `json:"role,omitempty" yaml:"role,omitempty"`
	Credential string `json:"credential,omitempty" yaml:"credential,omitempty"`
}
