package services

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func TestUndecryptablePasswordAffectsOnlyItsUser(t *testing.T) {
	key, otherKey := seal.Key(bytes.Repeat([]byte{1}, 32)), seal.Key(bytes.Repeat([]byte{2}, 32))
	s := service.Sharing{Passwords: map[string]service.Sealed{}}
	for user, k := range map[string]seal.Key{"good": key, "damaged": key, "rotated": otherKey} {
		data, err := k.Seal(service.PasswordOwner(user), []byte("new"), rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		s.Passwords[user] = service.Sealed{Key: k.ID(), Data: data}
	}
	s.Passwords["damaged"].Data[0]++
	for want, previous := range map[string]*nasconf.Config{
		"map[good:new] [damaged rotated]":             {},
		"map[good:new rotated:old] [damaged rotated]": {Hashes: map[string]string{"good": "old", "damaged": "old", "rotated": "old"}},
	} {
		c, undecryptable := configOf(s, "office", key, previous)
		if got := fmt.Sprint(c.Hashes, undecryptable); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

// A file server outlives an upgrade, and the first rollback afterward must still restrict its clients.
func TestOldServerIsRecordedWithUnknownClients(t *testing.T) {
	in, smb := nashost.Instance(t.TempDir()), []uint16{nashost.PortSMB}
	for status, want := range map[*nashost.Status]string{{Ports: smb}: "g", {}: "", {Ports: smb, Owners: new(nasconf.Owners)}: ""} {
		if err := errors.Join(in.Write(nashost.StatusFile, status), in.Write(nashost.ConfigFile, nasconf.Config{Generation: "g"})); err != nil {
			t.Fatal(err)
		}
		if got, err := describeOldServer(in); got.Generation != want || got.Complete || (err == nil) != (want != "") {
			t.Errorf("%+v: got %+v: %v", status, got, err)
		}
	}
}
