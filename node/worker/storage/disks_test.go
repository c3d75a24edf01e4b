package storage

import (
	"errors"
	"strings"
	"testing"

	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/target"
)

// The next host of a disk is admitted only after the target has applied a configuration without the
// previous host.
func TestADiskIsHandedOverDry(t *testing.T) {
	t.Parallel()
	const iqn = "iqn.2026-11.x:disk"
	w, _ := newWorker(t)
	want := &desired{}
	want.storage.Volumes = map[string]*fsmstorage.Volume{theID: {Disk: &fsmstorage.Disk{Hosts: []fsmstorage.DiskHost{{}}}}}

	for i, tc := range []struct {
		host  string // desired owner of the disk
		hangs bool   // a write of the previous host is still in the backend
		err   error  // result of applying the configuration
		in    string // admitted host
		whole bool
	}{
		{"a", false, nil, "a", true},
		{"b", true, nil, "", false},
		{"b", true, nil, "", false},
		{"b", false, nil, "", false},
		{"b", false, nil, "b", true},
		{"b", false, nil, "b", true},
		{"a", false, errors.New("no port"), "", false},
		{"b", false, nil, "b", true}, // b was never removed, and a was never admitted
	} {
		x := &builtTarget{rec: &fsmstorage.Target{IQN: iqn, Disk: theID}, conf: target.Target{IQN: iqn,
			ACL: target.ACL{Names: []string{tc.host}}, LUNs: []target.LUN{{Volume: theID}}}}
		w.order, w.targets = []*builtTarget{x}, []target.Target{x.conf}
		conf, _, whole := w.withholdNewHosts(want, map[string]*builtTarget{iqn: x})
		var draining []string
		if tc.hangs {
			draining = []string{theID}
		}
		w.recordApplied(&target.Config{Targets: conf}, tc.err, draining)
		if in := strings.Join(conf[0].ACL.Names, " "); in != tc.in || whole != tc.whole {
			t.Errorf("%d: %s shall have it: %q is let in, %v; want %q, %v", i, tc.host, in, whole, tc.in, tc.whole)
		}
	}
}
