package machines_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// If a node logs in with a secret, each of its incarnations has its own secret (SAFETY §3).
func TestSecretPerIncarnation(t *testing.T) {
	t.Parallel()
	l := bootstrapped(t)
	l.join("n2")
	secret := func(inc uint64, b byte) *members.Secret {
		return &members.Secret{Incarnation: inc, Sealed: bytes.Repeat([]byte{b}, 44), Key: "0123456789abcdef"}
	}
	die := func(boot string) {
		t.Helper()
		r := l.member("n2")
		ev := must[members.Eviction](l, members.Evict{Now: epochStart, Node: "n2",
			Incarnation: r.Incarnation, BootID: r.BootID, Reason: "lease lost", By: "n1"})
		must[fencing.Record](l, fencing.Fenced{Now: epochStart, Node: "n2",
			Epoch: ev.Epoch, Evidence: fencing.Evidence{Method: fencing.Rejoin, BootID: boot, Output: "booted anew"}})
	}
	admit := func(from uint64, boot string, s *members.Secret) members.Admit {
		return members.Admit{Now: epochStart.Add(time.Minute), Node: "n2", From: from, BootID: boot, Secret: s}
	}
	// A node without a secret needs none for admission and is not given one.
	die("b2")
	if r := must[members.Record](l, admit(1, "b2", secret(2, 9))); r.Secret != nil {
		t.Fatalf("%+v", r)
	}
	l.refused(members.SecretSet{Node: "n9", Secret: secret(1, 1)}, fsm.ErrNotFound, 3)
	l.refused(members.SecretSet{Node: "n2", Secret: secret(1, 1)}, fsm.ErrConflict, 4)
	must[members.Record](l, members.SecretSet{Node: "n2", Secret: secret(2, 1)})

	die("b3")
	before := hash(t, l.c)
	for name, s := range map[string]*members.Secret{"none": nil, "of the old incarnation": secret(2, 2),
		"of a later one": secret(4, 2), "the old one again": secret(3, 1)} {
		if r := l.apply(admit(2, "b3", s)); r.Err == nil {
			t.Fatalf("admitted with a secret that is %s", name)
		}
	}
	l.refused(admit(2, "b3", nil), fsm.ErrConflict, 4)
	if hash(t, l.c) != before {
		t.Fatal("a refusal changed the state")
	}
	if r := must[members.Record](l, admit(2, "b3", secret(3, 2))); r.Secret.Sealed[0] != 2 || r.Incarnation != 3 {
		t.Fatalf("%+v", r)
	}
	// A reader gets a copy, and a snapshot includes the secret.
	l.c.Read(func(v machines.View) { v.Members.State().Members["n2"].Secret.Sealed[0] = 7 })
	if got := restore(t, snapshot(t, l.c)); hash(t, got) != hash(t, l.c) || l.member("n2").Secret.Sealed[0] != 2 {
		t.Fatal("a restored state differs")
	}
	must[members.Record](l, members.SecretSet{Node: "n2"})
	if l.member("n2").Secret != nil {
		t.Fatal("it is still there")
	}

	// SecretsForAll also applies to nodes that join later.
	if r := l.apply(members.SecretsForAll{On: true}); r.Err != nil {
		t.Fatal(r.Err)
	}
	must[members.Token](l, members.TokenCreate{Now: epochStart, ID: "t3",
		SHA256: sum("s"), Expires: epochStart.Add(time.Hour), Uses: 1, Roles: members.Roles{Storage: true, Voter: true}})
	must[members.Record](l, members.AddNode{Request: "add-n3", Now: epochStart, Token: "t3", Proof: sum("s"),
		Node: newNode("n3", 1)})
	l.refused(members.Admit{Now: epochStart, Node: "n3", BootID: "boot-n3"}, fsm.ErrConflict, 4)
	must[members.Record](l, members.Admit{Now: epochStart, Node: "n3", BootID: "boot-n3", Secret: secret(1, 5)})
}
