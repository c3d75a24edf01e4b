package service

import (
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

func sealedSpec(id string) Spec {
	return Spec{Name: "db", Sealed: &Sealed{ID: id, Key: "0011223344556677", Data: []byte(id)},
		Resources: []Resource{{Type: "ocf:a:b", Name: "b", Params: map[string]string{"passwd": "***"},
			Secret: []string{"passwd"}}}}
}

// Only a new value makes the owner restart a resource, and a rotation covers a pending edit.
func TestSealingRestartsNothing(t *testing.T) {
	t.Parallel()
	m, spec := New(nil), sealedSpec("one")
	s := &Service{Version: 5, Frozen: true, Owner: &Owner{Node: "n1", Phase: Started},
		Spec: Spec{Name: "db", Resources: []Resource{{Type: "ocf:a:b", Name: "b", Params: map[string]string{"passwd": "clear"}}}}}
	m.s.Services["db"] = s
	seal := Seal{Name: "db", Version: 4, Resources: spec.Resources, Sealed: *spec.Sealed}
	if _, err := m.Apply(6, &seal); !errors.Is(err, fsm.ErrConflict) || s.Sealed != nil {
		t.Fatalf("sealing an old version gives %v", err)
	}
	seal.Version = 5
	if _, err := m.Apply(7, &seal); err != nil || s.Owner.Previous != nil || s.Resources[0].Params["passwd"] != "***" {
		t.Fatalf("after sealing: %+v, %v", s, err)
	}

	s.Frozen = false
	for i, id := range []string{"one", "two"} {
		_, err := m.Apply(uint64(8+i), &Define{Request: id, Spec: sealedSpec(id), Version: s.Version, Live: true})
		if err != nil || (s.Owner.Previous != nil) != (id == "two") {
			t.Fatalf("after an edit with the secrets %q: %+v, %v", id, s.Owner, err)
		}
	}

	before := m.State().Services["db"]
	for _, x := range m.Sealed() {
		m.Reseal(10, x.Name, "new key", append(x.Was, '!'))
	}
	if string(s.Sealed.Data) != "two!" || string(s.Owner.Previous.Sealed.Data) != "one!" || s.Version != 9 ||
		!SameSecrets(&s.Spec, &before.Spec) {
		t.Errorf("after a rotation: %+v and %+v", s.Sealed, s.Owner.Previous.Sealed)
	}
	if before.Sealed.Key == "new key" || before.Owner.Previous.Sealed.Key == "new key" {
		t.Error("the rotation has changed a reader's copy")
	}
}

func TestSecretsNeedTheirSealedValues(t *testing.T) {
	t.Parallel()
	c := Define{Request: "r", Spec: sealedSpec("one")}
	if _, _, version := c.FSMKind(); c.Validate() != nil || version != 2 {
		t.Errorf("the command has version %d: %v", version, c.Validate())
	}
	c.Spec.Sealed = nil
	if c.Validate() == nil {
		t.Error("a secret parameter without a sealed value is accepted")
	}
}

// A revert after a key rotation must restore secrets that the nodes can still open.
func TestTheFallbackIsResealed(t *testing.T) {
	t.Parallel()
	m := New(nil)
	before := &Spec{Name: "db", Sealed: &Sealed{ID: "one", Key: "old key", Data: []byte("one")}}
	m.s.Services["db"] = &Service{Spec: Spec{Name: "db"}, Fallback: before}
	for _, x := range m.Sealed() {
		m.Reseal(1, x.Name, "new key", x.Was)
	}
	if got := m.s.Services["db"].Fallback.Sealed; got.Key != "new key" || before.Sealed.Key != "old key" {
		t.Errorf("the fallback has %+v, and its earlier readers have %+v", got, before.Sealed)
	}
}
