package node

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/hostdisk"
)

func TestPublishedAt(t *testing.T) {
	dir, alias := t.TempDir(), filepath.Join(t.TempDir(), "alias")
	if err := os.Symlink(dir, alias); err != nil {
		t.Fatal(err)
	}
	filesystem := func(minor int, path string) *mountinfo.Info {
		return &mountinfo.Info{Major: 254, Minor: minor, Root: "/", FSType: "ext4", Mountpoint: path}
	}
	device := func(root, path string) *mountinfo.Info {
		return &mountinfo.Info{Minor: 5, Root: root, FSType: "devtmpfs", Mountpoint: path}
	}
	for name, c := range map[string]struct {
		mount     *mountinfo.Info
		published bool
	}{
		"pod":                        {filesystem(1, "/pod/staging"), true},
		"second path of the kubelet": {filesystem(1, alias+"/staging"), false},
		"other volume":               {filesystem(10, "/pod"), false},
		"device":                     {device("/dm-1", "/pod"), true},
		"other device":               {device("/dm-10", "/pod"), false},
	} {
		d := disk{State: hostdisk.State{Map: "dm-1", Number: "254:1"},
			table: []*mountinfo.Info{filesystem(1, dir+"/staging"), c.mount}}
		if got := d.publishedAt(dir + "/staging"); (got != "") != c.published {
			t.Errorf("%s: got %q", name, got)
		}
	}
}

func TestUnbindKeepsContents(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/data", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := new(disk).unbind(dir); !errors.Is(err, unix.ENOTEMPTY) {
		t.Errorf("got %v", err)
	}
}
