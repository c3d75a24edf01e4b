package keys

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

// Setting is the key under which the log has the Change.
const Setting = "cluster.keys"

// Phase is how far a change of the cluster's keys is. Each begins when every node that takes part
// has done what the one before asks for, so that at any moment any two of them understand each
// other.
type Phase string

// The phases, in order.
const (
	// Spread: each node gets the new keys, and trusts both authorities.
	Spread Phase = "spread"
	// Use: each node has its certificate from the new authority, and seals and gossips with the
	// new keys. The old ones are still understood.
	Use Phase = "use"
	// Done: the old ones are worth nothing any more.
	Done Phase = "done"
)

// Change is the last change of the cluster's keys, as the log has it. It names the new keys; only
// the nodes have them.
type Change struct {
	Number  uint64    `json:"number"` // from 1; a change that begins again is another one
	Phase   Phase     `json:"phase"`
	Began   time.Time `json:"began"`
	CA      string    `json:"ca"`      // the new authority's certificate, PEM
	Gossip  string    `json:"gossip"`  // id of the key
	Sealing string    `json:"sealing"` // id of the key
	// Without are the nodes that were left out, with their numbers: one that has joined again is
	// another one.
	Without map[string]int `json:"without,omitempty"`
	// Succession links the earlier authorities to the new one (pki.CA.Succeed). It is PEM, and it is
	// empty before cluster format 3.
	Succession string `json:"succession,omitempty"`
}

// ParseChange reads the setting. Without one there never was a change: the zero value.
func ParseChange(text string) (Change, error) {
	var c Change
	if text == "" {
		return c, nil
	}
	if err := json.Unmarshal([]byte(text), &c); err != nil {
		return c, fmt.Errorf("read how far the change of the keys is: %w", err)
	}
	return c, nil
}

// Text is what ParseChange reads.
func (c Change) Text() (string, error) {
	b, err := json.Marshal(c)
	if err != nil {
		return "", fmt.Errorf("write how far the change of the keys is: %w", err)
	}
	return string(b), nil
}

// Open tells whether a change is under way.
func (c Change) Open() bool { return c.Phase == Spread || c.Phase == Use }

// Authority is the new authority's certificate.
func (c Change) Authority() (*x509.Certificate, error) {
	cas, err := pki.ParseCAs([]byte(c.CA))
	if err != nil {
		return nil, err
	}
	return cas[0], nil
}

// TakesPart tells whether the change waits for a node.
func (c Change) TakesPart(r *members.Record) bool {
	index, out := c.Without[r.Name]
	return r.Status != members.Left && !(out && index == r.Index)
}

// Set are the keys that the nodes of a cluster share.
type Set struct {
	Number    uint64   `json:"number"` // of the change that brings them
	Gossip    []byte   `json:"gossip"`
	Sealing   seal.Key `json:"sealing"`
	Authority []byte   `json:"authority,omitempty"` // PEM; not for who signs nothing
}

// ID names a key without telling it.
func ID(key []byte) string {
	h := sha256.Sum256(append([]byte("blockhouse key\x00"), key...))
	return hex.EncodeToString(h[:8])
}

// Begin makes the keys of a change after the last one, and an authority in place of ca.
func Begin(last Change, ca *x509.Certificate, now time.Time) (Change, Set, error) {
	c := Change{Number: last.Number + 1, Phase: Spread, Began: now.UTC()}
	s := Set{Number: c.Number, Gossip: make([]byte, 32)}
	if _, err := rand.Read(s.Gossip); err != nil {
		return c, s, fmt.Errorf("make the gossip key: %w", err)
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

// Check tells whether keys that another node sent are those that the log names. A node that signs
// needs the authority's, too.
func (c Change) Check(s *Set, signs bool) error {
	if s.Number != c.Number || ID(s.Gossip) != c.Gossip || s.Sealing.ID() != c.Sealing {
		return errors.New("these are not the keys that the log names")
	}
	if len(s.Authority) == 0 {
		if signs {
			return errors.New("the authority's key is missing")
		}
		return nil
	}
	if _, err := pki.ParseCA([]byte(c.CA), s.Authority); err != nil {
		return fmt.Errorf("the key of the new authority: %w", err)
	}
	return nil
}

// Trusted is whom a node trusts in a phase, the authority that signs first. have is whom it trusts
// now.
func (c Change) Trusted(have []*x509.Certificate) ([]*x509.Certificate, error) {
	next, err := c.Authority()
	if err != nil {
		return nil, err
	}
	// A renewed certificate of the new authority counts, and the old authority stays until the end.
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

// SignedBy tells whether an authority has signed a certificate.
func SignedBy(leaf, ca *x509.Certificate) bool { return leaf.CheckSignatureFrom(ca) == nil }

// Signed is SignedBy for a certificate in PEM.
func Signed(cert []byte, ca *x509.Certificate) bool {
	b, _ := pem.Decode(cert)
	if b == nil {
		return false
	}
	leaf, err := x509.ParseCertificate(b.Bytes)
	return err == nil && SignedBy(leaf, ca)
}
