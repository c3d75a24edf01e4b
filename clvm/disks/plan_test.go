package disks

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// A plan with one forbidden write executes none of its writes.
func TestPlanValidatesFirst(t *testing.T) {
	t.Parallel()
	old := bytes.Repeat([]byte("o"), 4096)
	sector := bytes.Repeat([]byte("n"), 512)
	metadata := func(off int64) func(*Disk) error {
		return func(d *Disk) error { _, err := d.WriteAt(sector, off); return err }
	}
	for name, c := range map[string]struct {
		write   func(*Disk) error
		allowed bool
	}{
		"metadata in free space":       {metadata(3072), true},
		"metadata in a freed extent":   {metadata(1024), false},
		"metadata in a new extent":     {metadata(2048), false},
		"zeros in a new extent":        {func(d *Disk) error { return d.Zero(2048, 512) }, true},
		"zeros in a kept extent":       {func(d *Disk) error { return d.Zero(1536, 1024) }, false},
		"a copy into a kept extent":    {func(d *Disk) error { return d.CopyFrom(d, 0, 1536, 512) }, false},
		"a discard of a freed extent":  {func(d *Disk) error { return d.Discard(1024, 512) }, true},
		"a discard of a kept extent":   {func(d *Disk) error { return d.Discard(1024, 1024) }, false},
		"metadata behind the disk end": {metadata(4096), false},
	} {
		path := filepath.Join(t.TempDir(), "disk")
		if err := os.WriteFile(path, old, 0o600); err != nil {
			t.Fatal(err)
		}
		d, err := Open(path, Read)
		if err != nil {
			t.Fatal(err)
		}
		var plan Plan
		plan.Add(d)
		d.Protect([]Allocation{{1024, 1024, "old"}}, []Allocation{{1536, 1024, "new"}})
		seen := make([]byte, 512)
		err = errors.Join(metadata(0)(d), d.Flush(), c.write(d))
		if _, rerr := d.ReadAt(seen, 0); err != nil || rerr != nil || !bytes.Equal(seen, sector) {
			t.Fatalf("%s: a read does not return the planned bytes: %v, %v", name, err, rerr)
		}
		err = plan.Apply()
		now, _ := os.ReadFile(path)
		if (err == nil) != c.allowed || bytes.Equal(now, old) == c.allowed {
			t.Errorf("%s: %v, and the disk is unchanged: %v", name, err, bytes.Equal(now, old))
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	}
}

func TestRegexpDialect(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		expr, name string
		matches    bool
	}{
		{`^sd[a-c]+\.1$`, "sdab.1", true}, {`sda{1}`, "sda", false}, {`sda{1}`, "sda{1}", true}, {`loop\d`, "loop1", false},
		{`loop[[:digit:]]`, "loop1", false}, {`^(a|b)[^-x]?$`, "b-", false}, {`[-a]`, "-", true},
		{`sda[^0-9]`, "sda", true}, {`^sda.+`, "sda", true}, {`^sda.+$`, "sda", false},
	} {
		if matches, err := CompileRegexp(c.expr); err != nil || matches(c.name) != c.matches {
			t.Errorf("%s on %s: %v, want %v", c.expr, c.name, err, c.matches)
		}
	}
}
