package snapshots

import (
	"errors"
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

// beginLoad creates a volume of 16 MiB on n2 and n3. It returns the path of the import, and the
// device through which n1 fills the volume.
func beginLoad(s *site, name string) (path string, dev block.Device) {
	var v api.Volume
	s.must(s.request(s.node(), "POST", api.PathImports,
		api.ImportCreate{Volume: api.VolumeCreate{Name: name, Size: 16 * mib, Replicas: 2, Node: "n2,n3"}}, &v))
	dev, err := snapdata.Local(s.node().Run).Load(s.t.Context(), v.UUID)
	s.must(err)
	return api.PathImports + "/" + v.UUID, dev
}

func finishLoad(s *site, path string) {
	s.Wait("the load finishes", patience, func() (bool, string) {
		err := s.node().API().Do(s.t.Context(), "POST", path+"/finish", nil, nil)
		return err == nil, fmt.Sprint(err)
	})
}

func loadIsWithheld(t *testing.T, s *site) {
	path, dev := beginLoad(s, "new")
	data := pattern(5, mib)
	s.must(dev.WriteAt(t.Context(), data, 0, 0))
	s.awaitVolume("new", "is loading", func(v api.Volume) bool { return v.State == "loading" })
	await(s, "the import is a task", api.PathTasks+"?q=kind=import", func(l api.List[api.Task]) bool { return len(l.Items) == 1 })
	s.refused(api.CodeRefused, "snapshot create new early")
	s.refused(api.CodeConflict, "volume accept new --yes")
	refused := func(code api.Code, method, path string, body any) {
		t.Helper()
		if err := s.request(s.node(), method, path, body, nil); err == nil || api.AsError(err).Code != code {
			t.Errorf("%s %s: got %v, want %s", method, path, err, code)
		}
	}
	refused(api.CodeConflict, "POST", api.PathLUNs,
		api.LUNCreate{Target: s.node().OpenTarget(t.Context(), "early"), LUN: 1, Volume: "new"})
	for query, n := range map[string]int{"": 512, "offset=-512": 512, "offset=1": 512, "offset=0": 100, "offset=16777216": 512,
		"offset=0&offset=512": 512, "offset=512": api.MaxTransfer + 512} {
		refused(api.CodeUsage, "POST", path+"/data?"+query, make(api.RawBody, n))
	}

	// A writer that never stops must be refused, and must not undo what a host writes afterward.
	stopped := make(chan error, 1)
	go func() {
		var err error
		for err == nil {
			err = dev.WriteAt(t.Context(), data, 0, 0)
		}
		stopped <- err
	}()
	finishLoad(s, path)
	s.write("new", 0, pattern(6, mib))
	if err := <-stopped; !errors.Is(err, snapdata.ErrNotLoading) {
		t.Errorf("a write after the end of the load: %v", err)
	}
	refused(api.CodeRefused, "POST", path+"/data?offset=0", api.RawBody(data))
	refused(api.CodeRefused, "DELETE", path, nil)
	s.expect("new", 0, pattern(6, mib))
}

func loadFollowsThePrimary(t *testing.T, s *site) {
	path, dev := beginLoad(s, "moved")
	data := pattern(7, 16*mib)
	s.must(dev.WriteAt(t.Context(), data[:4*mib], 0, 0))
	v := s.awaitVolume("moved", "is in sync", func(v api.Volume) bool { return len(v.ISR) == 2 })
	written := make(chan error, 1)
	go func() { written <- dev.WriteAt(t.Context(), data[4*mib:15*mib], 4*mib, 0) }()
	s.Node(v.Primary).PowerCut()
	s.must(<-written)
	s.must(dev.WriteAt(t.Context(), data[15*mib:], 15*mib, 0))
	finishLoad(s, path)
	s.expect("moved", 0, data)
}
