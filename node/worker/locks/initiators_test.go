package locks

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	machine "github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// nameReports is a fake cluster that keeps the reports of initiator names.
type nameReports struct {
	got []ipc.LockspaceRequest
	err error
}

func (c *nameReports) Request(_ context.Context, _ string, body any) (ipc.Reply, error) {
	if q := body.(ipc.LockspaceRequest); q.Initiators != nil {
		c.got = append(c.got, q)
		return ipc.Reply{}, c.err
	}
	return ipc.Reply{}, nil
}

func addSession(t *testing.T, root, session, initiator string) {
	t.Helper()
	for file, text := range map[string]string{"targetname": "iqn.t", "initiatorname": initiator,
		"device/target0/lun/vendor": "BLKHOUSE"} {
		path := filepath.Join(root, "sys/class/iscsi_session", session, file)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
}

// A node gets no lock for data on a LUN until the cluster knows its names.
func TestInitiatorsAreReportedBeforeLocks(t *testing.T) {
	t.Parallel()
	w, c := newWorker(env.NewManual(0), func() {}), &nameReports{}
	n := &initiators{w: w, srv: c, root: t.TempDir()}
	b := &foreignDisks{w: w, srv: c, names: n}
	lock := func() error { return b.report(t.Context(), "vg0", machine.Disks{LUNs: []string{"a"}}) }
	w.OnState(ipc.State{Incarnation: 1})
	addSession(t, n.root, "session1", "iqn.first")
	if err := n.reportLocked(t.Context(), true); err != nil || len(c.got) > 0 {
		t.Errorf("one of several nodes on a machine claims its sessions: %v, %+v", err, c.got)
	}

	c.err = errors.New("there is no quorum")
	if err := lock(); !errors.Is(err, c.err) {
		t.Errorf("without a record of the names: %v", err)
	}
	c.got, c.err = nil, nil
	if err := errors.Join(lock(), lock()); err != nil || len(c.got) != 1 {
		t.Fatalf("two locks: %v, %+v", err, c.got)
	}
	addSession(t, n.root, "session2", "iqn.second")
	if err := n.reportLocked(t.Context(), false); err != nil || len(c.got) != 2 || len(c.got[1].Initiators.Logins) != 2 {
		t.Errorf("a login after the lock: %v, %+v", err, c.got)
	}
}
