package members

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// The kinds of objects that own a secret.
const (
	SecretOfNode    = "node"         // a Secret, by node name
	SecretOfAccount = "account"      // in sub-machine 3, by account name
	SecretOfDevice  = "fence-device" // in sub-machine 2, by device name
	SecretOfService = "service"      // in sub-machine 6, by service name
	SecretOfSetting = "setting"      // in sub-machine 8, by key
)

// Sealed is one sealed secret of the cluster state.
type Sealed struct {
	Kind string `json:"kind"`
	Name string `json:"name"`
	// Owner is the string for which the secret is sealed (internal/seal). It is not in the Raft
	// log.
	Owner string `json:"-"`
	Key   string `json:"-"` // ID of the sealing key
	Was   []byte `json:"was"`
	Next  []byte `json:"next"` // the same secret, sealed with the new key
}

// Reseal atomically replaces every secret of the cluster with its version under a new key, so a
// reader of the state always finds a single key for all secrets. It is a compare-and-set over the
// whole list. Value: nil.
type Reseal struct {
	Key     string   `json:"key"` // ID of the new key
	Secrets []Sealed `json:"secrets"`
}

// Secrets is implemented by neighboring state machines that store sealed secrets.
type Secrets interface {
	Sealed() []Sealed // returns the secrets with Next empty
	// Reseal replaces the named secret, which must exist.
	Reseal(index uint64, name, key string, next []byte)
}

// FSMKind implements fsm.Command.
func (Reseal) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Members, kindReseal, 1 }

// Validate implements fsm.Validator.
func (c *Reseal) Validate() error {
	if b, err := hex.DecodeString(c.Key); err != nil || len(b) != 8 {
		return fmt.Errorf("re-encrypt secrets: invalid key ID %q", c.Key)
	}
	for _, s := range c.Secrets {
		if len(s.Next) < 29 {
			return fmt.Errorf("re-encrypt secrets: the encrypted secret of %s %s is too short (%d bytes)", s.Kind, s.Name,
				len(s.Next))
		}
	}
	return nil
}

// Sealed returns every secret of the cluster. Call it inside fsm.FSM.View.
func (m *Machine) Sealed() []Sealed {
	var out []Sealed
	for _, o := range m.others.secrets {
		out = append(out, o.Sealed()...)
	}
	for _, r := range m.s.List() {
		if r.Secret != nil {
			out = append(out, Sealed{Kind: SecretOfNode, Name: r.Name, Owner: SecretOwner(r.Name, r.Secret.Incarnation),
				Key: r.Secret.Key, Was: r.Secret.Sealed})
		}
	}
	slices.SortFunc(out, bySecret)
	return out
}

func bySecret(a, b Sealed) int {
	return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name))
}

func (m *Machine) reseal(index uint64, c *Reseal) (any, error) {
	have, next := m.Sealed(), slices.SortedFunc(slices.Values(c.Secrets), bySecret)
	same := func(a, b Sealed) bool { return bySecret(a, b) == 0 && bytes.Equal(a.Was, b.Was) }
	if !slices.EqualFunc(have, next, same) {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: "re-encrypt secrets with key", Object: c.Key,
			Why: "a secret was changed concurrently", Next: "try again"}
	}
	under := func(old Sealed) []byte {
		i, _ := slices.BinarySearchFunc(next, old, bySecret)
		return next[i].Next
	}
	for _, o := range m.others.secrets {
		for _, old := range o.Sealed() {
			o.Reseal(index, old.Name, c.Key, under(old))
		}
	}
	for _, old := range have {
		if old.Kind == SecretOfNode {
			r := m.s.Members[old.Name]
			r.Secret = &Secret{Incarnation: r.Secret.Incarnation, Sealed: slices.Clone(under(old)), Key: c.Key}
		}
	}
	return nil, nil
}
