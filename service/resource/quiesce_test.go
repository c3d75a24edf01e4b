package resource

import (
	"context"
	"database/sql"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/moby/sys/mountinfo"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/quiesce"
)

func TestSnapshotPlan(t *testing.T) {
	sys := t.TempDir()
	for name, text := range map[string]string{"8:0/device/wwid": "naa.local",
		"253:1/slaves/a/dm/uuid": "mpath-a", "253:1/slaves/a/slaves/up/device/wwid": "naa.a",
		"253:1/slaves/a/slaves/down/device/wwid": "", "253:1/slaves/b/device/wwid": "naa.b",
		"253:2/slaves/c/device/wwid": "naa.c", "253:2/slaves/local/device/wwid": "naa.local"} {
		name = filepath.Join(sys, "dev/block", name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	volumes := map[string]string{"naa.a": "A", "naa.b": "B", "naa.c": "C", "raw": "R"}
	table := volumeMounts{sys: sys, find: func(name string) string { return volumes[name] }, mounts: []*mountinfo.Info{
		{ID: 1, Major: 8, Mountpoint: "/"}, {ID: 2, Major: 253, Minor: 1, Mountpoint: "/x/db"},
		{ID: 3, Major: 253, Minor: 1, Mountpoint: "/x/bind"}, {ID: 4, Major: 253, Minor: 2, Mountpoint: "/x/mixed"}}}
	plan := func(datadir, own string) (SnapshotPlan, error) {
		return table.plan(spec(service.Resource{Type: "mariadb", Params: map[string]string{"datadir": datadir}},
			service.Resource{Type: "volume", Params: map[string]string{"volume": "raw"}},
			service.Resource{Type: "fs", Params: map[string]string{"device": "/dev/x", "directory": "/x/mixed"}}), []string{own})
	}
	p, err := plan("/x/db/mysql", "/")
	if err != nil || !slices.Equal(p.Volumes, []string{"A", "B", "R"}) || len(p.Locks) != 1 || len(p.Warnings) != 2 ||
		!slices.Equal(p.Filesystems, []quiesce.Filesystem{{Dir: "/x/db", MountID: 2}}) {
		t.Errorf("got %+v, %v", p, err)
	}
	for datadir, own := range map[string]string{"/x/dbx": "/", "/x/mixed/mysql": "/", "/x/db/mysql": "/x/bind/raft"} {
		if p, err := plan(datadir, own); err == nil {
			t.Errorf("datadir %s, node directory %s: got %+v", datadir, own, p)
		}
	}
}

// snapshotLock checks that the lock blocks commits, and that the server ends it at the deadline.
func (s *realServer) snapshotLock() {
	const write = "REPLACE INTO " + checkTable + " VALUES (99, UUID())"
	lock := func(limit time.Duration) func(context.Context) error {
		ctx, cancel := context.WithTimeout(s.t.Context(), limit)
		defer cancel()
		unlock, err := s.kind.lock(s.job)(ctx)
		if err != nil {
			s.t.Fatal(err)
		}
		return unlock
	}
	unlock := lock(time.Hour)
	err := s.kind.session(s.t.Context(), s.job, func(c *sql.Conn) error { return exercise(s.t.Context(), c) })
	if !answered(err) {
		s.t.Errorf("a commit during the lock returned %v", err)
	}
	if err := unlock(s.t.Context()); err != nil {
		s.t.Error(err)
	}
	unlock = lock(5 * time.Second)
	if s.sql("SET lock_wait_timeout = 60; " + write); unlock(s.t.Context()) == nil {
		s.t.Error("the end of the lock was not noticed")
	}
}
