package lease

import (
	"encoding/json"
	"testing"
)

// A node's report for a feature reaches the leader unchanged, together with its worker's reports. A
// report from another version that the leader cannot decode counts as absent.
func TestFeatureReports(t *testing.T) {
	t.Parallel()
	type disk struct{ Attached []string }
	r := Renewal{Reports: map[string]json.RawMessage{"portals": json.RawMessage(`3`)}}
	r.Reports.Add("disks", disk{[]string{"a", "b"}})
	r.Reports.Add("services", nil)

	b, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	var s Seen
	if err := json.Unmarshal(b, &s.Renewal); err != nil {
		t.Fatal(err)
	}
	if d, ok := FeatureReport[disk](s, "disks"); !ok || len(d.Attached) != 2 || d.Attached[1] != "b" {
		t.Errorf("of disks: %+v, %v", d, ok)
	}
	if n, ok := FeatureReport[int](s, "portals"); !ok || n != 3 {
		t.Errorf("of portals: %d, %v", n, ok)
	}
	if _, ok := FeatureReport[disk](s, "services"); ok {
		t.Error("something was said of services")
	}
	if d, ok := FeatureReport[disk](s, "portals"); ok {
		t.Errorf("a number was understood as %+v", d)
	}
}
