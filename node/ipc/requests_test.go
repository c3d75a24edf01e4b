package ipc

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/target/pr"
)

// TestNamesOnTheWire pins the JSON field names. During a rolling upgrade, the leader and the
// workers of other nodes run different versions, which must agree on those names.
func TestNamesOnTheWire(t *testing.T) {
	for want, v := range map[string]any{
		`{"victim":"n2","epoch":7,"volumes":["u"]}`: CutAcked{Victim: "n2",
			Epoch: 7, Volumes: []string{"u"}},
		`{"volume":"u","epoch":3,"legacy_seq":4}`: ReserveRequest{Volume: "u", Epoch: 3,
			LegacySeq: 4},
		`{"incarnation":2,"space":"s","seq":5,"why":"w","journal":1,"done":true}`: LockspaceRequest{Incarnation: 2,
			Space: "s", Seq: 5, Why: "w", Journal: 1, Done: true},
		`{"uuid":"u","state":"error","error":"e","lease_left":1000000000}`: VolumeReport{UUID: "u",
			State: "error", Error: "e", LeaseLeft: time.Second},
		`{"volumes":null,"sessions":null,"portals":null,"applied":9,"error":"e","events":8}`: StorageDetail{Applied: 9,
			Error: "e", Events: 8},
	} {
		b, err := json.Marshal(v)
		if err != nil || string(b) != want {
			t.Errorf("%T is sent as\n%s (%v), and read by other releases as\n%s", v, b, err, want)
		}
	}

	var r VolumeReport
	if err := json.Unmarshal([]byte(`{"uuid":"u","state":"serving","checks":{"bad_units":3}}`), &r); err != nil ||
		r.Checks == nil || r.Checks.BadUnits != 3 {
		t.Errorf("the checksums of a copy are read as %+v (%v)", r.Checks, err)
	}
	var q ReserveRequest
	if err := json.Unmarshal([]byte(`{"request":{"kind":4}}`), &q); err != nil || q.Request == nil ||
		q.Request.Kind != pr.Kind(4) {
		t.Errorf("a request on reservations is read as %+v (%v)", q.Request, err)
	}
}

// TestAWorkerGetsItsSections checks that each section selects the part of the state that it is
// named after.
func TestAWorkerGetsItsSections(t *testing.T) {
	raw := func(s string) json.RawMessage { return json.RawMessage(`"` + s + `"`) }
	all := State{Node: "n1", Members: raw("members"), Storage: raw("storage"), Reservations: raw("reservations"),
		Lockspaces: raw("lockspaces"), Volumes: map[string]json.RawMessage{"u": raw("volume")}}
	for have, want := range map[Section]State{
		SectionMembers:                     {Node: "n1", Members: all.Members},
		SectionStorage:                     {Node: "n1", Storage: all.Storage, Volumes: all.Volumes},
		SectionReservations:                {Node: "n1", Reservations: all.Reservations},
		SectionLockspaces | SectionMembers: {Node: "n1", Members: all.Members, Lockspaces: all.Lockspaces},
	} {
		if got := all.Only(have); !reflect.DeepEqual(got, want) {
			t.Errorf("sections %b: %+v\nwant %+v", have, got, want)
		}
	}
}
