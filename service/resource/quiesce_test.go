package resource

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/moby/sys/mountinfo"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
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

// snapshotLock checks that the lock blocks the writes that the freeze must not interrupt, that the
// server ends it at the deadline, and that a long query makes no other query wait beyond the deadline.
func (s *realServer) snapshotLock() {
	const write = "INSERT INTO locks.`my``isam` VALUES (2)"
	s.sql("CREATE DATABASE locks; CREATE TABLE locks.innodb (i INT) ENGINE = InnoDB; INSERT INTO locks.innodb VALUES (1); " +
		"CREATE TABLE locks.`my``isam` (i INT) ENGINE = MyISAM; " + write)
	try := func(limit time.Duration) (func(context.Context) error, error) {
		ctx, cancel := context.WithTimeout(s.t.Context(), limit)
		defer cancel()
		return s.kind.lock(s.job)(ctx)
	}
	lock := func(limit time.Duration) func(context.Context) error {
		unlock, err := try(limit)
		if err != nil {
			s.t.Fatal(err)
		}
		return unlock
	}
	unlock := lock(time.Hour)
	const lockWaitTimeout = 1205
	err := s.kind.session(s.t.Context(), s.job, func(c *sql.Conn) error {
		_, _ = c.ExecContext(s.t.Context(), "SET lock_wait_timeout = 1") // otherwise the test times out
		_, err := c.ExecContext(s.t.Context(), write)
		return err
	})
	if errorNumber(err) != lockWaitTimeout {
		s.t.Errorf("a write during the lock returned %v", err)
	}
	if err := unlock(s.t.Context()); err != nil {
		s.t.Error(err)
	}
	unlock = lock(5 * time.Second)
	if s.sql("SET lock_wait_timeout = 60; " + write); unlock(s.t.Context()) == nil {
		s.t.Error("the end of the lock was not noticed")
	}

	for _, table := range []string{"locks.innodb", "locks.`my``isam`"} {
		id := s.startLongQuery(table)
		if unlock, err := try(3 * time.Second); err == nil {
			_ = unlock(s.t.Context()) // the deadline may have passed
		} else if table == "locks.innodb" {
			s.t.Errorf("a query of an InnoDB table has prevented the lock: %v", err)
		}
		s.sql("SET lock_wait_timeout = 10; SELECT COUNT(*) FROM " + table + "; KILL " + id)
	}
	if s.kind == mysql { // A damaged table does not prevent the lock.
		s.sql("CREATE TABLE locks.damaged (i INT) ENGINE = MyISAM; FLUSH LOCAL TABLES locks.damaged")
		if err := errors.Join(os.Truncate(s.params["datadir"]+"/locks/damaged.MYI", 0), lock(time.Hour)(s.t.Context())); err != nil {
			s.t.Error(err)
		}
	}
	s.sql("DROP DATABASE locks")
}

// startLongQuery begins a query that keeps a table open until it is killed, and returns its ID.
func (s *realServer) startLongQuery(table string) (id string) {
	marker := rand.Text()
	go func() {
		_ = s.kind.session(s.t.Context(), s.job, func(c *sql.Conn) error { // the query is killed
			_, _ = c.ExecContext(s.t.Context(), "SELECT SLEEP(600), '"+marker+"' FROM "+table)
			return nil
		})
	}()
	testwait.Until(s.t, "the query of "+table+" begins", time.Minute, func() bool {
		id = s.sql("SELECT id FROM information_schema.processlist WHERE state = 'User sleep' AND info LIKE '%" + marker + "%'")
		return id != ""
	})
	return id
}
