package gfs

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
)

// mountingHost is host n1 of a healthy cluster, with a device whose filesystem has two journals.
type mountingHost struct {
	*App
	image, device string
	mounted       bool
	onMount       func()
}

func newMountingHost(t *testing.T, others api.Filesystem) *mountingHost {
	h := &mountingHost{image: gfstest.Make(t, 64<<20, mkfs.Config{LockTable: "demo:fs", LockProto: "lock_dlm", Journals: 2}),
		onMount: func() {}}
	h.device = loop(t, h.image)
	h.App = &App{Now: time.Now, RunDir: t.TempDir(), Socket: filepath.Join(t.TempDir(), "s"),
		Status: func(context.Context) (api.Status, error) {
			return api.Status{Health: api.HealthOK, Cluster: "demo", Node: "n1", Quorum: api.Quorum{Quorate: true},
				Nodes: []api.Node{{Name: "n1", State: api.NodeOnline}}}, nil
		},
		Mount:   func(_, _, _ string, _ uintptr, _ string) error { h.onMount(); h.mounted = true; return nil },
		Unmount: func(string, int) error { h.mounted = false; return nil }}
	others.Table = "demo:fs"
	serveFilesystems(t, h.Socket, others)
	return h
}

// expect runs the mount helper, which must refuse with the given text, or succeed if that is "".
func (h *mountingHost) expect(t *testing.T, refusal string, args ...string) {
	t.Helper()
	var out bytes.Buffer
	h.Out, h.Err = &out, &out
	rc := h.Run(t.Context(), "mount.gfs2", append([]string{h.device, "/mnt"}, args...))
	if ok := refusal == ""; (rc == 0) != ok || h.mounted != ok || !strings.Contains(out.String(), refusal) {
		t.Errorf("exit status %d, mounted: %v; want the refusal %q:\n%s", rc, h.mounted, refusal, &out)
	}
}

func TestMountOfAShortDevice(t *testing.T) {
	t.Parallel()
	h := newMountingHost(t, api.Filesystem{})
	// The helper cannot tell a device that shrinks during the mount from a filesystem that has grown.
	h.onMount = func() {
		if err := os.Truncate(h.image, 48<<20); err != nil {
			t.Fatal(err)
		}
		if out, err := exec.Command("losetup", "--set-capacity", h.device).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	h.expect(t, "next: run lvchange --refresh")
	h.onMount = func() { t.Error("the kernel was asked to mount a device that is known to be short") }
	h.expect(t, "next: run lvchange --refresh")
	h.expect(t, "next: run lvchange --refresh", "-o", "lockproto=lock_nolock")
}

func TestMountWithALaterJournal(t *testing.T) {
	t.Parallel()
	type known = map[string]int
	for name, c := range map[string]struct {
		others  api.Filesystem
		args    []string
		refusal string
	}{
		"outdated":     {api.Filesystem{Hosts: []string{"n2"}, KnownJournals: known{"n2": 1}}, nil, "mount it again on n2"},
		"current":      {api.Filesystem{Hosts: []string{"n2"}, KnownJournals: known{"n2": 2}}, nil, ""},
		"not reported": {api.Filesystem{Hosts: []string{"n2"}}, nil, ""},
		"spectator":    {api.Filesystem{Hosts: []string{"n2"}, KnownJournals: known{"n2": 1}}, []string{"-o", "spectator"}, ""},
		"remounting":   {api.Filesystem{Hosts: []string{"n1", "n2"}, KnownJournals: known{"n1": 1, "n2": 2}}, nil, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			newMountingHost(t, c.others).expect(t, c.refusal, c.args...)
		})
	}
}
