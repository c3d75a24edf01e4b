package disks

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// An unshared volume belongs to its service on every host, and a shared one only where the service
// runs.
func TestServiceOfADisk(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		volume, host string
		shared       bool
		want         string
	}{{"data", "n1", false, "db"}, {"data", "web1", false, "db"}, {"other", "n1", false, ""},
		{"data", "n1", true, "db"}, {"data", "n2", true, ""}} {
		x := &service.Service{Owner: &service.Owner{Node: "n1"}}
		x.Resources = []service.Resource{{Type: "volume", Params: map[string]string{"volume": "data"}}}
		s := &service.State{Services: map[string]*service.Service{"db": x}}
		if got := serviceOf(s, &storage.Volume{Name: c.volume, Disk: &storage.Disk{Shared: c.shared}}, c.host); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
