package nas

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// officeWith returns a configuration with one share and one user.
func officeWith(name string, uid, lastID uint32) nasconf.Config {
	return nasconf.Config{LastID: lastID, Catalog: nasconf.Catalog{Users: map[string]nasconf.User{name: {Name: name, UID: uid}},
		Shares: map[string]nasconf.Share{"office": {Name: "office", Service: "office", SMB: true}}}}
}

// serverOnVolumeOfBoss returns a server that has read a record in which boss has the ID 20001.
func serverOnVolumeOfBoss(first nasconf.Config) *server {
	old := officeWith("boss", 20001, 20001)
	return &server{owners: ownerGuard{record: nasconf.Owners{}.With(&old), previous: &first}}
}

func (s *server) mustAdmit(t *testing.T, c nasconf.Config) {
	t.Helper()
	admitted, err := s.admit(c)
	if err != nil {
		t.Fatal(err)
	}
	s.config = admitted
}

func TestAServerThatStartsWithAConflictServesNothing(t *testing.T) {
	c := officeWith("intern", 20001, 20001)
	s := serverOnVolumeOfBoss(c)
	for range 2 {
		if s.mustAdmit(t, c); len(s.config.Shares) > 0 || s.owners.record.UIDs[20001] != "boss" || s.ownersErr == nil {
			t.Fatalf("served %v with the record %v: %v", s.config.Shares, s.owners.record, s.ownersErr)
		}
	}
	token := s.status.Conflicts.Token()
	if text := s.ownersErr.Error(); !strings.Contains(text, "intern would get the files of boss") || !strings.Contains(text, token) {
		t.Errorf("the error must name the users and the way out: %s", text)
	}

	other := officeWith("visitor", 20001, 20001)
	s = serverOnVolumeOfBoss(other)
	s.AcceptOwners = token
	if s.mustAdmit(t, other); len(s.config.Shares) > 0 {
		t.Error("the token of one conflict has accepted another")
	}
	s = serverOnVolumeOfBoss(c)
	s.AcceptOwners = token
	if s.mustAdmit(t, c); len(s.config.Shares) != 1 || s.owners.record.UIDs[20001] != "intern" || s.ownersErr != nil {
		t.Errorf("after the acceptance: served %v with the record %v: %v", s.config.Shares, s.owners.record, s.ownersErr)
	}
}

func TestOnlyAnAdministratorReassignsAnID(t *testing.T) {
	for lastID, wantServed := range map[uint32]bool{20000: false, 20001: true} { // above LastID, the cluster may have chosen the ID
		first := officeWith("alice", 1001, lastID)
		s := serverOnVolumeOfBoss(first)
		s.mustAdmit(t, first)
		for range 2 {
			s.mustAdmit(t, officeWith("chief", 20001, 20001))
			if _, served := s.config.Users["chief"]; served != wantServed || len(s.config.Shares) != 1 || (s.ownersErr == nil) != served {
				t.Errorf("LastID %d: the server has %+v: %v", lastID, s.config, s.ownersErr)
			}
		}
	}
}
