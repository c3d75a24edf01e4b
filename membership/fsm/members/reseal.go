package members

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// What a secret belongs to.
const (
	SecretOfNode    = "node"         // Secret, by the node's name
	SecretOfAccount = "account"      // of machine 3, by its name
	SecretOfDevice  = "fence-device" // of machine 2, by its name
	SecretOfService = "service"      // of machine 6, by its name
)

// Sealed is one secret of the cluster as it stands in the log.
type Sealed struct {
	Kind string `json:"kind"`
	Name string `json:"name"`
	// Owner is what it is sealed for (internal/seal); it is not in the log.
	Owner string `json:"-"`
	Key   string `json:"-"` // id of the sealing key
	Was   []byte `json:"was"`
	Next  []byte `json:"next"` // the same secret under the new key
}

// Reseal puts every secret of the cluster under another key, in one step: who reads the state
// finds one key for all of them. It is a compare-and-set over the whole list. Value: nil.
type Reseal struct {
	Key     string   `json:"key"` // id of the new one
	Secrets []Sealed `json:"secrets"`
}

// Secrets are those of a neighbour of this machine.
type Secrets interface {
	Sealed() []Sealed // Next is empty
	// Reseal replaces the one of that name; it is there.
	Reseal(index uint64, name, key string, next []byte)
}

// FSMKind implements fsm.Command.
func (Reseal) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Members, kindReseal, 1 }

// Validate implements fsm.Validator.
func (c *Reseal) Validate() error {
	if b, err := hex.DecodeString(c.Key); err != nil || len(b) != 8 {
		return fmt.Errorf("seal the secrets anew: key id %q", c.Key)
	}
	for _, s := range c.Secrets {
		if len(s.Next) < 29 {
			return fmt.Errorf("seal the secrets anew: that of %s %s has %d bytes, which is too short", s.Kind, s.Name,
				len(s.Next))
		}
	}
	return nil
}

// Sealed lists every secret of the cluster; call it inside fsm.FSM.View.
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
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: "seal the secrets anew", Object: c.Key,
			Why: "one of them was changed meanwhile", Next: "try again"}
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
