package machines_test

import (
	"bytes"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// All secrets of the cluster are resealed with a new key atomically.
func TestResealIsOneStep(t *testing.T) {
	t.Parallel()
	const was, next = "0123456789abcdef", "fedcba9876543210"
	l := bootstrapped(t)
	l.join("n2")
	sealed := func(b byte) []byte { return bytes.Repeat([]byte{b}, 44) }
	must[members.Record](l, members.SecretSet{Node: "n2", Secret: &members.Secret{Incarnation: 1, Sealed: sealed(1),
		Key: was}})
	must[storage.Account](l, storage.AccountCreate{Request: "r1", Name: "node/n2/1", Sealed: sealed(2), Key: was})
	d := must[fencing.Device](l, fencing.DeviceSet{Device: fencing.Device{Name: "n2", Agent: "fence_ipmilan",
		Actions: []string{"off"}, Sealed: sealed(3), Key: was}})
	must[fencing.Device](l, fencing.DeviceSet{Device: fencing.Device{Name: "plain", Agent: "fence_ipmilan",
		Actions: []string{"off"}}})

	read := func() (out []members.Sealed) {
		l.c.Read(func(v machines.View) { out = v.Members.Sealed() })
		return out
	}
	c := members.Reseal{Key: next, Secrets: read()}
	if len(c.Secrets) != 3 {
		t.Fatalf("%d secrets: %+v", len(c.Secrets), c.Secrets)
	}
	for i := range c.Secrets {
		c.Secrets[i].Next = sealed(c.Secrets[i].Was[0] + 10)
	}
	before := hash(t, l.c)
	for name, bad := range map[string][]members.Sealed{
		"one is missing": c.Secrets[1:],
		"one is another": slices.Concat(c.Secrets[1:],
			[]members.Sealed{{Kind: c.Secrets[0].Kind, Name: c.Secrets[0].Name, Was: sealed(9), Next: sealed(10)}}),
		"one is twice": slices.Concat(c.Secrets, c.Secrets[:1]),
	} {
		if r := l.apply(members.Reseal{Key: next, Secrets: bad}); r.Err == nil || hash(t, l.c) != before {
			t.Errorf("%s: %v", name, r.Err)
		}
	}

	slices.Reverse(c.Secrets)
	if r := l.apply(c); r.Err != nil {
		t.Fatal(r.Err)
	}
	for _, s := range read() {
		if s.Key != next || s.Was[0] < 11 {
			t.Errorf("%s %s still has key %s", s.Kind, s.Name, s.Key)
		}
	}
	if got := restore(t, snapshot(t, l.c)); hash(t, got) != hash(t, l.c) {
		t.Error("a restored state differs")
	}
	l.refused(c, fsm.ErrConflict, 4) // a repeat finds that the secrets have changed
	// A caller that read the device before the reseal cannot restore the old secret.
	l.refused(fencing.DeviceSet{Device: d, Version: d.Changed}, fsm.ErrConflict, 4)
}
