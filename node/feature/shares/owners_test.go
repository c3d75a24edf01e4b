package shares

import (
	"reflect"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

var office = nasconf.Share{Name: "office", Service: "office", SMB: true}

// restoredOffice returns the status of a server whose volume comes from another cluster.
func restoredOffice(s service.Sharing) statuses {
	private := office
	private.Allow, private.Guest = []nasconf.Grant{{Name: "@board", Access: "rw"}}, "ro"
	o := nasconf.Owners{}.With(&nasconf.Config{LastID: 20003, Catalog: nasconf.Catalog{
		Users: map[string]nasconf.User{"boss": {Name: "boss", UID: 20000, Groups: []string{"board", "staff"}},
			"intern": {Name: "intern", UID: 20001}},
		Groups: map[string]nasconf.Group{"board": {Name: "board", GID: 20002}, "staff": {Name: "staff", GID: 3000}},
		Shares: map[string]nasconf.Share{"office": private}}})
	return statuses{"office": {Owners: &o, Conflicts: o.Conflicts(&s.Catalog)}}
}

func TestAVolumeBringsItsOwners(t *testing.T) {
	s := service.Sharing{Catalog: nasconf.Catalog{Groups: map[string]nasconf.Group{"staff": {Name: "staff", GID: 3000}}}}
	a, err := adopt(s, restoredOffice(s), office, api.ShareSettings{})
	if err != nil {
		t.Fatal(err)
	}
	if s, err = s.With(&a.ShareChange); err != nil {
		t.Fatal(err)
	}
	if want := (nasconf.User{Name: "boss", UID: 20000, Groups: []string{"board"}}); !reflect.DeepEqual(s.Users["boss"], want) {
		t.Errorf("imported %+v, want %+v", s.Users["boss"], want)
	}
	if got := s.Shares["office"]; formatGrants(got.Allow) != "@board:rw" || got.Guest != "" {
		t.Errorf("the share must keep its limits, and get no guests: %+v", got)
	}
	if id := chooseID(s, nil, nil, new(service.ShareChange)); id != 20004 {
		t.Errorf("the next ID is %d, although a removed user had 20003", id)
	}
}

func TestARestoredShareKeepsItsSMBLimits(t *testing.T) {
	recorded := nasconf.Share{SMB: true, SMBEncrypt: true, SMBNetworks: []string{"192.0.2.0/24"}}
	if got := withRestrictions(nasconf.Share{SMB: true}, recorded); !reflect.DeepEqual(got, recorded) {
		t.Errorf("got %+v, want %+v", got, recorded)
	}
	if got := withRestrictions(nasconf.Share{}, recorded); !reflect.DeepEqual(got, nasconf.Share{}) {
		t.Errorf("a share without SMB has %+v", got)
	}
}

func TestSwappedIDsAreRefused(t *testing.T) {
	s := service.Sharing{Catalog: nasconf.Catalog{
		Users: map[string]nasconf.User{"intern": {Name: "intern", UID: 20000}, "boss": {Name: "boss", UID: 20001}}}}
	_, err := adopt(s, restoredOffice(s), office, api.ShareSettings{})
	if err == nil {
		t.Fatal("the volume was accepted")
	}
	if e := httpapi.Error(err); !strings.Contains(e.Message, "intern would get the files of boss (ID 20000)") ||
		!strings.Contains(e.Next, "clusteradm share user remove boss") {
		t.Errorf("got %+v", e)
	}
}

func TestAnImportTakesNoFilesOfAnotherVolume(t *testing.T) {
	servers := restoredOffice(service.Sharing{})
	other := servers["office"]
	other.Owners = &nasconf.Owners{UIDs: map[uint32]string{20000: "former"}}
	servers["other"] = other
	a, err := adopt(service.Sharing{}, servers, office, api.ShareSettings{})
	if err != nil || a.Users["boss"] != nil || a.Users["intern"] == nil || !strings.Contains(a.notes[0], "boss is not imported") {
		t.Errorf("got %+v: %v", a, err)
	}
}

func TestANewAccountGetsNoIDOfAVolume(t *testing.T) {
	servers := restoredOffice(service.Sharing{})
	servers["office"].Owners.GIDs[20004] = "numbered-by-hand"
	if id := chooseID(service.Sharing{LastID: 20000}, servers, nil, new(service.ShareChange)); id != 20005 {
		t.Errorf("got the ID %d", id)
	}
}
