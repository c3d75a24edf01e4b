package resource

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

func mounting(device string, more ...string) *service.Spec {
	params := map[string]string{"device": device, "directory": "/srv"}
	for i := 0; i < len(more); i += 2 {
		params[more[i]] = more[i+1]
	}
	return spec(service.Resource{Type: "fs", Name: "fs", Params: params})
}

func TestADiskIsMountedByOneService(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	disk, link, other := filepath.Join(dir, "disk"), filepath.Join(dir, "link"), filepath.Join(dir, "other")
	if err := errors.Join(os.WriteFile(disk, nil, 0o600), os.WriteFile(other, nil, 0o600), os.Symlink(disk, link)); err != nil {
		t.Fatal(err)
	}
	elsewhere := mounting(disk)
	elsewhere.Domain = service.Domain{Nodes: map[string]int{"n2": 1}, Restricted: true}
	for name, c := range map[string]struct {
		own, rival *service.Spec
		refused    bool
	}{
		"another name":                    {mounting(disk), mounting(link), true},
		"a disk that is not here":         {mounting(dir + "/gone"), mounting(dir + "//gone"), true},
		"one writes":                      {mounting(disk, "options", "ro"), mounting(link), true},
		"both only read":                  {mounting(disk, "options", "ro"), mounting(link, "options", "ro"), false},
		"a cluster filesystem":            {mounting(disk, "fstype", "gfs2"), mounting(link, "fstype", "gfs2"), false},
		"another disk":                    {mounting(disk), mounting(other), false},
		"a share":                         {mounting("nas:/x"), mounting("nas:/x"), false},
		"a local name of a distinct node": {mounting(disk), KnownOn(elsewhere, "n1"), false},
	} {
		if f := DiskInUse(t.Context(), c.own, []*service.Spec{c.rival}); (f != nil) != c.refused {
			t.Errorf("%s: %+v", name, f)
		}
	}
}

func TestPathsMapsAndPartitionsAreOneDisk(t *testing.T) {
	t.Parallel()
	sys := t.TempDir()
	for file, text := range map[string]string{
		"sda/device/wwid": "naa.1", "sdb/device/wwid": "naa.1", "sdc/device/wwid": "naa.10", "sda/sda1/partition": "1",
		"sda/sda2/partition": "2",
		"dm-0/dm/uuid":       "mpath-31", "dm-0/slaves/sdb": "->", "dm-1/dm/uuid": "part2-mpath-31", "dm-1/slaves/dm-0": "->",
	} {
		path := filepath.Join(sys, file)
		err := os.MkdirAll(filepath.Dir(path), 0o700)
		if text == "->" {
			err = errors.Join(err, os.Symlink(filepath.Join(sys, filepath.Base(file)), path))
		} else {
			err = errors.Join(err, os.WriteFile(path, []byte(text+"\n"), 0o600))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	use := func(name string) DiskUse { return DiskUse{ID: blockID(t.Context(), filepath.Join(sys, name))} }
	for pair, want := range map[[2]string]bool{
		{"sda", "sdb"}: true, {"sda", "dm-0"}: true, {"sda/sda1", "dm-0"}: true, {"sda/sda2", "dm-1"}: true,
		{"sda/sda1", "dm-1"}: false, {"sda", "sdc"}: false,
	} {
		if a, b := use(pair[0]), use(pair[1]); a.Conflicts(b) != want || b.Conflicts(a) != want {
			t.Errorf("%v: IDs %q and %q; want a conflict: %v", pair, a.ID, b.ID, want)
		}
	}
}

// answering is a Holder whose blkid has the given result, and whose mount fails with its arguments.
type answering struct {
	Direct
	result supervisor.Result
}

func (h answering) Run(_ context.Context, _ time.Duration, _ []string, args ...string) (supervisor.Result, error) {
	if args[0] == "mount" {
		return supervisor.Result{Exit: 32, Output: strings.Join(args[1:3], " ")}, nil
	}
	return h.result, nil
}

func TestGFS2OnADiskGoesThroughTheAdmission(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "g")
	m := &Machine{MountGFS2: func(_ context.Context, device, dir, options string) error {
		return fmt.Errorf("refused: %s %s %s", device, filepath.Base(dir), options)
	}}
	for _, c := range []struct {
		device, fstype string
		blkid          supervisor.Result
		want           string
	}{
		{"/dev/sdx", "gfs2", supervisor.Result{}, "refused: /dev/sdx g noatime"},
		{"/dev/sdx", "", supervisor.Result{Output: "gfs2\n"}, "refused: /dev/sdx g noatime"},
		{"/dev/sdx", "auto", supervisor.Result{TimedOut: true}, "blkid timed out and was killed"},
		{"/dev/sdx", "", supervisor.Result{Exit: 2}, "mount failed (exit 32): -t nogfs2"},
		{os.Args[0], "gfs2", supervisor.Result{}, "mount failed (exit 32): -t gfs2"}, // an image file
	} {
		s := spec(of("fs", "fs", "device", c.device, "directory", dir, "fstype", c.fstype, "options", "noatime"))
		if f := m.Start(t.Context(), answering{result: c.blkid}, s); f == nil || f.Why != c.want {
			t.Errorf("%+v: %+v", c, f)
		}
	}
}
