package hostdisk

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// fakeProgram puts a shell script with the given name first on PATH.
func fakeProgram(t *testing.T, name, script string) {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}

// A filesystem is mounted only if e2fsck found it clean or has repaired it.
func TestFsckResults(t *testing.T) {
	for code, mounts := range map[int]bool{0: true, 1: true, 2: true, 3: true, 4: false, 8: false, 12: false, 32: false,
		128: false} {
		fakeProgram(t, "e2fsck", fmt.Sprintf(`test "$*" = "-p /dev/x" && exit %d; exit 16`, code))
		warned := false
		h := &Host{Warn: func(string, ...any) { warned = true }}
		err := h.fsck(t.Context(), &Wish{Volume: "db"}, &Disk{Device: "/dev/x", Filesystem: "ext4"})
		if (err == nil) != mounts || warned != (mounts && code != 0) {
			t.Errorf("exit status %d: %v; warned: %v", code, err, warned)
		}
	}
	fakeProgram(t, "e2fsck", "exit 8")
	for kind, options := range map[string]string{"xfs": "", "gfs2": "", "ext4": "noatime,ro"} {
		if err := new(Host).fsck(t.Context(), &Wish{Options: options}, &Disk{Filesystem: kind}); err != nil {
			t.Errorf("%s with options %q is checked: %v", kind, options, err)
		}
	}
}

// e2fsck has the same exit status for an unknown feature and for damage that the kernel has not recorded.
func TestFsckOfACleanFilesystem(t *testing.T) {
	image := filepath.Join(t.TempDir(), "image")
	if err := os.WriteFile(image, append(make([]byte, 1024+0x38), 0x53, 0xef, 1, 0), 0o600); err != nil {
		t.Fatal(err)
	}
	for message, mounts := range map[string]bool{"x has unsupported feature(s): FEATURE_C12": true,
		"Superblock checksum does not match superblock": false} {
		fakeProgram(t, "e2fsck", "echo '"+message+"' >&2; exit 12")
		if err := new(Host).fsck(t.Context(), &Wish{}, &Disk{Device: image, Filesystem: "ext4"}); (err == nil) != mounts {
			t.Errorf("%s: got %v", message, err)
		}
	}
}

func TestFsckOutlastsTheDeadline(t *testing.T) {
	fakeProgram(t, "e2fsck", "exit 0")
	fakeProgram(t, "mount", "exit 0")
	ctx, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	if err := new(Host).checkAndMount(ctx, &Wish{Volume: "db", Mount: "/srv"},
		&Disk{Device: "/dev/x", Filesystem: "ext4"}); err != nil {
		t.Error(err)
	}
}

// A cancellation stops a check before the deadline, and with KeepCancellation also after it.
func TestCancellationWithoutDeadline(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for _, late := range []bool{false, true} {
			parent, interrupt := context.WithCancel(t.Context())
			pause := time.Second
			if late {
				parent, pause = KeepCancellation(parent), time.Hour
			}
			bounded, cancel := context.WithTimeout(parent, time.Minute)
			ctx, stop := withoutDeadline(bounded)
			time.Sleep(pause)
			before := ctx.Err()
			interrupt()
			synctest.Wait()
			if before != nil || ctx.Err() == nil {
				t.Errorf("after %v: %v, and after the cancellation: %v", pause, before, ctx.Err())
			}
			stop()
			cancel()
		}
	})
}

func TestFailedReconfigureIsRepeated(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	calls := 0
	for i, want := range []int{1, 2, 2} {
		err := writeDropIns(map[string]string{dir + "/a.conf": "text"}, dir+"/marker", func() error {
			if calls++; calls == 1 {
				return os.ErrDeadlineExceeded
			}
			return nil
		})
		if calls != want || (err != nil) != (i == 0) {
			t.Errorf("attach %d: %d calls, want %d: %v", i, calls, want, err)
		}
	}
}

// A host that is not a node gets errors=panic, but no admission checks.
func TestGFS2OnAnExternalHost(t *testing.T) {
	fakeProgram(t, "clusteradm", "exit 32")
	fakeProgram(t, "mount", `test "$*" = "-i -t gfs2 -o _netdev,lockproto=lock_dlm,errors=panic /dev/x /srv"`)
	h, w := &Host{External: true}, &Wish{Volume: "g", Mount: "/srv", Options: "lockproto=lock_dlm"}
	if err := h.mountGFS2(t.Context(), w, "/dev/x", false); err != nil {
		t.Error(err)
	}
	if text := h.mountUnitText(w, true); !strings.Contains(text, "errors=panic") || strings.Contains(text, "Requires=") {
		t.Error(text)
	}
}

func TestAServiceMountsXFSNextToItsClone(t *testing.T) {
	fakeProgram(t, "mount", `test "$2 $4" = "xfs _netdev,nouuid" || test "$2 $4" = "ext4 _netdev"`)
	for _, kind := range []string{"xfs", "ext4"} {
		d := &Disk{Device: "/dev/x", Filesystem: kind, Service: "db"}
		if err := new(Host).mountDevice(t.Context(), &Wish{Volume: "db", Mount: "/srv"}, d, false); err != nil {
			t.Errorf("%s: %v", kind, err)
		}
	}
}

func TestGrowCommands(t *testing.T) {
	t.Parallel()
	for want, m := range map[string]*mountpoint{"resize2fs /dev/x": {"/srv", "ext4", []string{"rw"}},
		"xfs_growfs /srv": {"/srv", "xfs", []string{"rw"}}} {
		if got := strings.Join(growCommand("/dev/x", m), " "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	for _, m := range []*mountpoint{nil, {"/srv", "gfs2", nil}, {"/srv", "ext4", []string{"ro"}}} {
		if got := growCommand("/dev/x", m); got != nil {
			t.Errorf("%+v is grown with %v", m, got)
		}
	}
}

// GFS2 is mounted by the helper that queries this host's clusterd, and a refusal keeps its reason
// and advice.
func TestGFS2Admission(t *testing.T) {
	fakeProgram(t, "clusteradm",
		`echo "mount.gfs2: $* at $BLOCKHOUSE_SOCKET" >&2; echo "next: clusteradm fence list" >&2; exit 32`)
	err := (&Host{Socket: "/run/x.sock"}).mountGFS2(t.Context(), &Wish{Volume: "g", Mount: "/srv", Options: "noatime"},
		"/dev/x", false)
	want := api.Errorf(api.CodeRefused, "clusteradm fence list",
		"mount g on /srv: compat mount.gfs2 /dev/x /srv -o _netdev,noatime at /run/x.sock")
	if err == nil || fmt.Sprintf("%+v", *api.AsError(err)) != fmt.Sprintf("%+v", *api.AsError(want)) {
		t.Errorf("got %#v", err)
	}
}

func TestMountUnits(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		options   string
		clustered bool
		want      string
	}{{"", false, "_netdev"}, {"noatime", true, "_netdev,noatime,errors=panic"}, {"errors=withdraw", true,
		"_netdev,errors=withdraw"}} {
		lines := strings.Split(new(Host).mountUnitText(&Wish{Volume: "g", Mount: "/srv", WWID: "36",
			Options: c.options}, c.clustered), "\n")
		if !slices.Contains(lines, "Options="+c.want) ||
			slices.Contains(lines, "Requires=blockhouse-gfs2-admit@36.service") != c.clustered {
			t.Errorf("%+v: %q", c, lines)
		}
	}
}

// ownedBy is a cluster in which every volume belongs to the named service.
type ownedBy string

func (s ownedBy) Attach(context.Context, api.DiskAttach) (api.DiskGrant, error) {
	return api.DiskGrant{Service: string(s)}, nil
}

func (ownedBy) Detach(context.Context, string) error { return nil }

// An operator can repair the disk of a service, but not change it.
func TestChangesToTheDiskOfAService(t *testing.T) {
	t.Parallel()
	was := &runtimeRecord{WWID: "36", Mount: "/srv/db"}
	for w, allowed := range map[Wish]bool{
		{Boot: true, Mount: "/srv/db"}:               true,
		{Boot: true, Mount: "/mnt"}:                  false,
		{Boot: true, Mount: "/srv/db", Shared: true}: false,
		{Boot: true, Mount: "/srv/db", Mkfs: "xfs"}:  false,
		{Mount: "/srv/db", Mkfs: "ext4"}:             true, // the service itself
	} {
		if err := mayChangeForService(t.Context(), ownedBy("db"), &w, was); (err == nil) != allowed {
			t.Errorf("%+v: %v", w, err)
		}
		if err := mayChangeForService(t.Context(), ownedBy(""), &w, was); err != nil {
			t.Errorf("%+v without a service: %v", w, err)
		}
	}
}
