package identity

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// Setting is the name of the cluster setting that stores the Change.
const Setting = "cluster.keys"

// Phase is the stage of a key rotation. A phase begins only when every participating node has
// completed the previous one, so that any two nodes can communicate at all times.
type Phase string

// The phases, in order.
const (
	// Spread is the phase in which each node receives the new keys and trusts both CAs.
	Spread Phase = "spread"
	// Use is the phase in which each node gets a certificate from the new CA, and seals and gossips
	// with the new keys. The old keys are still accepted.
	Use Phase = "use"
	// Done is the phase in which the old keys are no longer valid.
	Done Phase = "done"
)

// Change is the latest key rotation as recorded in the cluster state. It only identifies the new
// keys. The keys themselves are stored only on the nodes.
type Change struct {
	Number  uint64    `json:"number"` // starts at 1; a restarted rotation gets a new number
	Phase   Phase     `json:"phase"`
	Began   time.Time `json:"began"`
	CA      string    `json:"ca"`      // certificate of the new CA, PEM
	Gossip  string    `json:"gossip"`  // key ID
	Sealing string    `json:"sealing"` // key ID
	// Without maps the excluded nodes to their node numbers. A node that has rejoined has a new
	// number and is not excluded.
	Without map[string]int `json:"without,omitempty"`
	// Succession links the earlier CAs to the new one (pki.CA.Succeed). It is PEM, and it is empty
	// for a rotation that began before cluster format 3.
	Succession string `json:"succession,omitempty"`
	// HostsEnded keeps the result of HostsEndedAt for the rotations before this one. It is 0 for a
	// rotation that began before cluster format 3.
	HostsEnded uint64 `json:"hosts_ended,omitempty"`
}

// HostsEndedAt returns the log index before which the tokens of hosts are invalid, or 0. Only a
// rotation without a succession invalidates them. The argument changed is the index at which c was
// last stored.
func (c Change) HostsEndedAt(changed uint64) uint64 {
	if c.Number > 0 && !c.Open() && c.Succession == "" {
		return changed
	}
	return c.HostsEnded
}

// ParseChange decodes the setting. An empty text means that there has been no rotation, and yields
// the zero value.
func ParseChange(text string) (Change, error) {
	var c Change
	if text == "" {
		return c, nil
	}
	if err := json.Unmarshal([]byte(text), &c); err != nil {
		return c, fmt.Errorf("decode the key rotation state: %w", err)
	}
	return c, nil
}

// Text encodes c for ParseChange.
func (c Change) Text() (string, error) {
	b, err := json.Marshal(c)
	if err != nil {
		return "", fmt.Errorf("encode the key rotation state: %w", err)
	}
	return string(b), nil
}

// Open reports whether the rotation is in progress.
func (c Change) Open() bool { return c.Phase == Spread || c.Phase == Use }

// Authority returns the certificate of the new CA.
func (c Change) Authority() (*x509.Certificate, error) {
	cas, err := pki.ParseCAs([]byte(c.CA))
	if err != nil {
		return nil, err
	}
	return cas[0], nil
}

// TakesPart reports whether the node r participates in the rotation, so that each phase waits for
// it.
func (c Change) TakesPart(r *members.Record) bool {
	index, out := c.Without[r.Name]
	return r.Status != members.Left && !(out && index == r.Index)
}

// Set holds the keys that the nodes of a cluster share.
type Set struct {
	Number    uint64   `json:"number"` // of the rotation that introduced them
	Gossip    []byte   `json:"gossip"`
	Sealing   seal.Key `json:"sealing"`
	Authority []byte   `json:"authority,omitempty"` // CA key, PEM; only for nodes that sign
}

// ID returns an identifier for a key that does not reveal the key.
func ID(key []byte) string {
	h := sha256.Sum256(append([]byte("blockhouse key\x00"), key...))
	return hex.EncodeToString(h[:8])
}

// Begin generates the keys for the rotation that follows last, including a CA that replaces ca.
func Begin(last Change, ca *x509.Certificate, now time.Time) (Change, Set, error) {
	c := Change{Number: last.Number + 1, Phase: Spread, Began: now.UTC()}
	s := Set{Number: c.Number, Gossip: make([]byte, 32)}
	if _, err := rand.Read(s.Gossip); err != nil {
		return c, s, fmt.Errorf("generate the gossip key: %w", err)
	}
	var err error
	if s.Sealing, err = seal.New(rand.Reader); err != nil {
		return c, s, err
	}
	next, err := pki.Successor(ca, now)
	if err != nil {
		return c, s, err
	}
	cert, key, err := next.Encode()
	if err != nil {
		return c, s, err
	}
	s.Authority = key
	c.CA, c.Gossip, c.Sealing = string(cert), ID(s.Gossip), s.Sealing.ID()
	return c, s, nil
}

// Check returns an error unless the keys that another node has sent are the ones that c identifies.
// A node that signs also requires the CA key.
func (c Change) Check(s *Set, signs bool) error {
	if s.Number != c.Number || ID(s.Gossip) != c.Gossip || s.Sealing.ID() != c.Sealing {
		return errors.New("the keys do not match the key rotation in the cluster state")
	}
	if len(s.Authority) == 0 {
		if signs {
			return errors.New("the CA key is missing")
		}
		return nil
	}
	if _, err := pki.ParseCA([]byte(c.CA), s.Authority); err != nil {
		return fmt.Errorf("parse the key of the new CA: %w", err)
	}
	return nil
}

// Trusted returns the CAs that a node trusts in the current phase, with the signing CA first. The
// argument have lists the CAs that the node trusts now.
func (c Change) Trusted(have []*x509.Certificate) ([]*x509.Certificate, error) {
	next, err := c.Authority()
	if err != nil {
		return nil, err
	}
	// A renewed certificate of the new CA is kept. The old CA stays trusted until the last phase.
	isNext := func(x *x509.Certificate) bool { return sameKey(x, next) }
	mine, old := []*x509.Certificate{}, []*x509.Certificate{}
	for _, x := range have {
		if isNext(x) {
			mine = append(mine, x)
		} else {
			old = append(old, x)
		}
	}
	if len(mine) == 0 {
		mine = append(mine, next)
	}
	switch c.Phase {
	case Spread:
		return slices.Concat(old, mine), nil
	case Use:
		return slices.Concat(mine, old), nil
	}
	return mine, nil
}

// SignedBy reports whether ca has signed leaf.
func SignedBy(leaf, ca *x509.Certificate) bool { return leaf.CheckSignatureFrom(ca) == nil }

// Signed is like SignedBy, for a PEM-encoded certificate.
func Signed(cert []byte, ca *x509.Certificate) bool {
	b, _ := pem.Decode(cert)
	if b == nil {
		return false
	}
	leaf, err := x509.ParseCertificate(b.Bytes)
	return err == nil && SignedBy(leaf, ca)
}
