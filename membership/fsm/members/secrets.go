package members

import (
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Secret is the CHAP secret of a node's own initiator, for one incarnation. Targets accept the
// initiator's logins only with this secret (SAFETY §3). It is sealed with the cluster key
// (internal/seal) for SecretOwner, and this state machine cannot decrypt it.
type Secret struct {
	Incarnation uint64 `json:"incarnation"`
	Sealed      []byte `json:"sealed"`
	Key         string `json:"key"` // ID of the sealing key
}

// SecretOwner returns the owner string for which a node's secret is sealed. It prevents the secret
// of another incarnation or another node from being substituted.
func SecretOwner(node string, incarnation uint64) string {
	return fmt.Sprintf("node/%s/%d", node, incarnation)
}

func (s *Secret) clone() *Secret {
	if s == nil {
		return nil
	}
	c := *s
	c.Sealed = slices.Clone(s.Sealed)
	return &c
}

func (s *Secret) validate(node string) error {
	if len(s.Sealed) < 29 || len(s.Sealed) > 1024 {
		return fmt.Errorf("CHAP secret of node %s: the encrypted secret must be 29 to 1024 bytes long, not %d",
			node, len(s.Sealed))
	}
	if b, err := hex.DecodeString(s.Key); err != nil || len(b) != 8 {
		return fmt.Errorf("CHAP secret of node %s: invalid key ID %q", node, s.Key)
	}
	return nil
}

// SecretSet sets the secret of a node's current incarnation. From then on, each Admit needs a new
// secret. With a nil Secret, the initiator may log in by name alone again. Value: Record.
type SecretSet struct {
	Node   string  `json:"node"`
	Secret *Secret `json:"secret,omitempty"`
}

// SecretsForAll sets whether a node without a secret gets one when it is admitted. Value: nil.
type SecretsForAll struct {
	On bool `json:"on"`
}

// Validate implements fsm.Validator.
func (c *SecretSet) Validate() error {
	if c.Secret == nil {
		return nil
	}
	return c.Secret.validate(c.Node)
}

// NeedsSecret reports whether the next Admit of a node must include a secret.
func (s *State) NeedsSecret(r *Record) bool {
	return r.InitiatorName != "" && (r.Secret != nil || s.SecretsForAll)
}

func (m *Machine) secretSet(c *SecretSet) (any, error) {
	const op = "set CHAP secret of node"
	r, err := m.get(op, c.Node)
	if err != nil {
		return nil, err
	}
	refuse := func(kind fsm.ErrKind, next, why string, v ...any) (any, error) {
		return nil, &fsm.Error{Kind: kind, Op: op, Object: c.Node, Why: fmt.Sprintf(why, v...), Next: next}
	}
	switch {
	case c.Secret == nil:
	case r.InitiatorName == "":
		return refuse(fsm.KindRefused, "run "+advice.Run("node show %s", c.Node),
			"the node has no initiator; only nodes with the host role log in to targets")
	case c.Secret.Incarnation != r.Incarnation:
		return refuse(fsm.KindConflict, "try again", "the secret is for incarnation %d, but the node has incarnation %d",
			c.Secret.Incarnation, r.Incarnation)
	}
	r.Secret = c.Secret.clone()
	return r.Clone(), nil
}

// admitSecret validates and returns the secret in an Admit. A new incarnation must never log in
// with a secret that an old incarnation knows.
func (m *Machine) admitSecret(r *Record, c *Admit) (*Secret, error) {
	if !m.s.NeedsSecret(r) {
		return nil, nil
	}
	if c.Secret == nil || c.Secret.Incarnation != c.Next() ||
		r.Secret != nil && slices.Equal(r.Secret.Sealed, c.Secret.Sealed) {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: "admit", Object: c.Node,
			Why:  "the node logs in with its own CHAP secret, but no new secret was provided for its next incarnation",
			Next: "try again"}
	}
	return c.Secret.clone(), nil
}
