package api

import "time"

// Paths of the cluster's keys.
const (
	PathKeys        = "/v1/cluster/keys"        // GET KeyChange, POST RotateKeys
	PathCertificate = "/v1/cluster/admin-certs" // POST CertificateRequest
)

// RotateKeys replaces the keys of a running cluster: the certificate authority, the gossip key, and
// the key that encrypts secrets in the Raft log. If a rotation is in progress, the request
// continues that rotation.
type RotateKeys struct {
	Without []string `json:"without,omitempty" audit:"show"` // offline nodes to skip; they must join again
	// GiveUp is a comma-separated list of the volumes whose in-sync replicas may all be on the
	// nodes in Without.
	GiveUp string `json:"give_up,omitempty" audit:"show"`
}

// KeyChange is the progress of the latest key rotation. Number is 0 if the keys were never rotated.
type KeyChange struct {
	APIVersion string    `json:"apiVersion"`
	Number     uint64    `json:"number"`
	Phase      string    `json:"phase,omitempty"` // spread, use, done
	Began      time.Time `json:"began,omitzero"`
	Waiting    []KeyWait `json:"waiting"`
	Without    []string  `json:"without,omitempty"`
	// Ends lists the credentials that the rotation invalidates. It is set in the answer to the
	// request that starts or continues the rotation.
	Ends []Credential `json:"ends,omitempty"`
}

// KeyWait is a node that a key rotation is waiting for.
type KeyWait struct {
	Node string `json:"node"`
	Away bool   `json:"away"`
	Why  string `json:"why,omitempty"`
}

// CertificateRequest requests an administrator's certificate.
type CertificateRequest struct {
	Name string `json:"name" audit:"show"`
	CSR  string `json:"csr"` // PEM; the private key stays with the caller
}

// Certificate is an issued certificate and the authorities that its holder trusts, both as PEM.
type Certificate struct {
	APIVersion string    `json:"apiVersion"`
	Name       string    `json:"name"`
	Ends       time.Time `json:"ends"`
	Cert       string    `json:"cert"`
	CAs        string    `json:"cas"`
	// Role is the role of the user, and Credential is the ID for a renewal or a revocation.
	Role       Role   `json:"role,omitempty" yaml:"role,omitempty"`
	Credential string `json:"credential,omitempty" yaml:"credential,omitempty"`
}
