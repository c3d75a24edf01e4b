package service

import (
	"bytes"
	"errors"
	"reflect"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

func withShare(t *testing.T) (*Machine, *ShareChange) {
	m := New(nil)
	m.s.Services["nas"] = &Service{Version: 1, Spec: Spec{Name: "nas", Resources: []Resource{{Type: TypeNAS, Name: "nas"}}}}
	c := &ShareChange{Users: map[string]*nasconf.User{"alice": {Name: "alice", UID: 1001}},
		Passwords: map[string]*Sealed{"alice": {Key: "old", Data: []byte("hash")}},
		Shares: map[string]*nasconf.Share{"a": {Name: "a", Service: "nas", SMB: true,
			Allow: []nasconf.Grant{{Name: "alice", Access: "rw"}}}}}
	if _, err := m.Apply(2, c); err != nil {
		t.Fatal(err)
	}
	return m, c
}

func TestSharesKeepWhatTheyReferTo(t *testing.T) {
	t.Parallel()
	m, repeated := withShare(t)
	before := m.State()
	for command, want := range map[any]error{
		repeated:             fsm.ErrConflict,
		&Remove{Name: "nas"}: fsm.ErrRefused,
		&Define{Request: "r", Version: 1, Spec: Spec{Name: "nas"}}:                               fsm.ErrRefused,
		&ShareChange{Version: 2, Users: map[string]*nasconf.User{"alice": nil}}:                  fsm.ErrInvalid,
		&ShareChange{Version: 2, Shares: map[string]*nasconf.Share{"b": {Name: "b", SMB: true}}}: fsm.ErrNotFound,
	} {
		if _, err := m.Apply(3, command); !errors.Is(err, want) || !reflect.DeepEqual(m.State(), before) {
			t.Errorf("%+v: got %v, want %v and no change", command, err, want)
		}
	}
}

func TestSharesSurviveRotationAndRestore(t *testing.T) {
	t.Parallel()
	m, _ := withShare(t)
	before := m.State()
	for _, x := range m.Sealed() {
		m.Reseal(3, x.Name, "new", x.Was)
	}
	if m.s.Sharing.Passwords["alice"].Key != "new" || before.Sharing.Passwords["alice"].Key != "old" {
		t.Errorf("after a rotation: %+v; a reader's copy: %+v", m.s.Sharing, before.Sharing)
	}
	var saved bytes.Buffer
	restored, saveErr := New(nil), m.Snapshot(&saved)
	commit, err := restored.Restore(m.Version(), &saved)
	if err = errors.Join(saveErr, err); err != nil {
		t.Fatal(err)
	}
	if commit(); !reflect.DeepEqual(restored.s, m.s) {
		t.Errorf("restored %+v from %+v", restored.s, m.s)
	}
}

func TestARollbackSkipsTheIDsOfLostUsers(t *testing.T) {
	t.Parallel()
	m, _ := withShare(t)
	m.s.Sharing.LastID = 20001
	if m.RollBack(func(n uint64) uint64 { return n }); m.s.Sharing.LastID != 22001 {
		t.Errorf("LastID is %d", m.s.Sharing.LastID)
	}
	for _, m.s.Sharing.WholeTree = range []bool{false, true} { // release 0.3.0 must be able to read the state
		if m.RollBack(func(n uint64) uint64 { return n }); m.s.Sharing.RolledBack != m.s.Sharing.WholeTree {
			t.Errorf("after a rollback: %+v", m.s.Sharing)
		}
	}
}

// Release 0.3.0 stops at a field that it does not know, and rejects a low ID.
func TestNewShareSettingsNeedVersion2(t *testing.T) {
	t.Parallel()
	later := []ShareChange{{WholeTree: true}, {Users: map[string]*nasconf.User{"www": {UID: 33}}},
		{Groups: map[string]*nasconf.Group{"app": {GID: 999}}}}
	for _, s := range []nasconf.Share{{SMBNetworks: []string{""}}, {SMBEncrypt: true}, {Admins: []string{""}}, {FreshID: "a"},
		{AdoptionID: "a"}, {Convert: true}, {NFS: []nasconf.Export{{Insecure: true}}}, {NFS: []nasconf.Export{{AllSquash: "a"}}}} {
		later = append(later, ShareChange{Shares: map[string]*nasconf.Share{"a": &s}})
	}
	for _, c := range later {
		if _, _, v := c.FSMKind(); v != 2 {
			t.Errorf("%+v has version %d", c, v)
		}
	}
	_, released := withShare(t)
	if _, _, v := released.FSMKind(); v != 1 {
		t.Errorf("a released change has version %d", v)
	}
}
