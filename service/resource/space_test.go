package resource

import (
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func TestSpaceWarnings(t *testing.T) {
	t.Parallel()
	for s, want := range map[Space]string{
		{Size: 100 << 20, Used: 80 << 20, Free: 15 << 20}:             "",
		{Size: 100 << 20, Used: 86 << 20, Free: 9 << 20}:              "is 90% full, with 9 MiB free",
		{Size: 100 << 20, Used: 95 << 20}:                             "is full",
		{Size: 100 << 20, Free: 95 << 20, Inodes: 100, FreeInodes: 5}: "95% of its inodes",
		{Size: 100 << 20, Free: 95 << 20, Inodes: 100}:                "is full",
	} {
		if got := s.warning(); !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("%+v: got %q, want %q", s, got, want)
		}
	}
}

// A start on a full filesystem gets the reserve, and a check takes it back only when there is ample space.
func TestReserve(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "to mount a filesystem")
	testproc.Need(t, "unshare", "fallocate")
	r, dir := newRig(t, "unshare", "-m", "--propagation", "private"), t.TempDir()
	l := &launch{job: job{placed: placed{Resource: &service.Resource{}}, service: "db", supervisor: r, writable: []string{dir}},
		env: plainEnv, mounts: []string{dir}}
	for _, step := range []struct {
		script  string
		start   bool
		freeMiB int64
	}{
		{"mount -t tmpfs -o size=64M none $0", false, 48},
		{":", true, 48},
		{"fallocate -l 48M $0/data", false, 0},
		{":", true, 16},
		{"rm $0/data", false, 48},
		{"mv $0/.blockhouse-reserve-db $0/.blockhouse-reserve-former; fallocate -l 48M $0/data", true, 16},
	} {
		if _, err := l.run(t.Context(), step.script, prepareTime, "/bin/sh", "-c", step.script, dir); err != nil {
			t.Fatal(err)
		}
		if step.start {
			if err := l.releaseReserves(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if s, known := l.measure(t.Context(), dir, true); !known || s.Free>>20 != step.freeMiB ||
			l.hasFullFilesystem(t.Context()) != (step.freeMiB == 0) {
			t.Fatalf("%+v: got %+v", step, s)
		}
	}
}

// A read-only filesystem always looks full. If it counted, a hung server would never be restarted.
func TestReadOnlyFilesystemIsNotADataDirectory(t *testing.T) {
	t.Parallel()
	s := &service.Spec{Name: "db", Resources: []service.Resource{
		{Type: "fs", Name: "data", Params: map[string]string{"directory": "/srv/db"}},
		{Type: "fs", Name: "archive", Params: map[string]string{"directory": "/srv/archive", "options": "ro"}},
	}}
	if j := newJob(s, placed{Resource: &s.Resources[0]}, nil); !slices.Equal(j.dataDirs(), []string{"/srv/db"}) || len(j.mounts) != 2 {
		t.Errorf("the data directories are %v, and the mount points %v", j.dataDirs(), j.mounts)
	}
}

// ext4 gives released blocks to root first, so the reserve alone does not help after root has filled it.
func TestReserveAfterRootHasFilledTheFilesystem(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.System)
	testproc.NeedRoot(t, "to mount a filesystem")
	testproc.Need(t, "unshare", "fallocate", "mkfs.ext4", "findmnt", "setpriv")
	r, dir := newRig(t, "unshare", "-m", "--propagation", "private"), t.TempDir()
	l := &launch{job: job{placed: placed{Resource: &service.Resource{}}, service: "db", supervisor: r},
		env: plainEnv, mounts: []string{dir}, uid: 65534}
	l.writable = l.mounts
	run := func(script string) {
		t.Helper()
		if _, err := l.run(t.Context(), script, prepareTime, "/bin/sh", "-ec", script, dir); err != nil {
			t.Fatal(err)
		}
	}
	run(`truncate -s 96M $0/image; mkfs.ext4 -q -b 4096 -m 25 $0/image; mount -o loop $0/image $0; chmod 777 $0`)
	l.measure(t.Context(), dir, true)
	run(`test -s $0/.blockhouse-reserve-db; ! dd if=/dev/zero of=$0/dump bs=1M 2>/dev/null`)
	if err := l.releaseReserves(t.Context()); err != nil {
		t.Fatal(err)
	}
	run(`cd $0; setpriv --reuid=65534 --regid=65534 --clear-groups fallocate -l 12M ibtmp1; cd /; umount $0`)
}
