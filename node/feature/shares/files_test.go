package shares

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/nashost"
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
		id, err := freshID(&service.State{Services: c.services}, nasconf.Share{Name: "scans", Service: "office"}, c.servers, true)
		if (id != "") != c.id || (err != nil) != c.refused {
			t.Errorf("%s: the ID is %q: %v", name, id, err)
		}
	}
}

func TestUsersWithoutAnAccountAreWarnedBeforeTheConversion(t *testing.T) {
	for _, c := range []struct {
		grant                     string
		format4, converts, warned bool
	}{{"@staff", false, false, true}, {"@staff", true, false, true}, {"@staff", true, true, false}, {"alice", false, false, false}} {
		var st service.State
		var out api.Share
		st.Sharing.WholeTree = c.format4
		share := nasconf.Share{Name: "office", Service: "office", NFS: []nasconf.Export{{}}, Allow: []nasconf.Grant{{Name: c.grant}}}
		describeFiles(&out, &st, share, nashost.Status{Files: &nasconf.FileStatus{WholeTree: c.converts}})
		if strings.Contains(strings.Join(out.Notices, " "), "--groups staff") != c.warned {
			t.Errorf("%+v: the notices are %q", c, out.Notices)
		}
	}
}
