package shares

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func TestAFreshIDNeedsAServerThatRecordsIt(t *testing.T) {
	running := map[string]*service.Service{"office": runningOffice()}
	for name, c := range map[string]struct {
		services    map[string]*service.Service
		servers     statuses
		id, refused bool
	}{
		"a new service":     {nil, nil, true, false},
		"a current server":  {running, statuses{"office": {Files: &nasconf.FileStatus{}}}, true, false},
		"an old server":     {running, statuses{"office": {}}, false, false},
		"a silent server":   {running, nil, false, true},
		"a removed share's": {running, statuses{"office": {Files: &nasconf.FileStatus{Unserved: []string{"scans"}}}}, false, true},
	} {
		id, err := freshID(&service.State{Services: c.services}, nasconf.Share{Name: "scans", Service: "office"}, c.servers)
		if (id != "") != c.id || (err != nil) != c.refused {
			t.Errorf("%s: the ID is %q: %v", name, id, err)
		}
	}
}

func TestNewSettingsNeedAServerThatIsKnownToBeCurrent(t *testing.T) {
	st := &service.State{Services: map[string]*service.Service{"office": runningOffice()}}
	for name, c := range map[string]struct {
		servers statuses
		service string
		refused bool
	}{
		"a current server": {statuses{"office": {Files: &nasconf.FileStatus{}}}, "", false},
		"an old server":    {statuses{"office": {}}, "office", true},
		"a silent server":  {nil, "", true},
		"another service":  {nil, "other", false},
	} {
		if err := checkCurrentServers(st, c.servers, c.service, "the setting"); (err != nil) != c.refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}
