package lvm

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testlvm"
)

// Blockhouse and lvm2 change UUIDs and ignore metadata areas in the same way, and both can read the
// result.
func TestIdentityAsLVM2(t *testing.T) {
	t.Parallel()
	p := newPeer(t, 3)
	a, b, free := p.devices[0], p.devices[1], p.devices[2]
	for _, args := range [][]string{{"vgcreate", "-s", "1m", "vg0", a, b},
		{"lvcreate", "-an", "-l", "3", "-n", "x", "vg0"}, {"pvcreate", free}} {
		if out, errs, code := p.ours(args...); code != 0 {
			t.Fatalf("%q: %s%s", args, out, errs)
		}
	}
	seen := map[string]bool{}
	for _, run := range []func(...string) (string, string, int){p.ours, p.theirs, p.ours} {
		for _, step := range []struct{ line, used string }{
			{"-u A", "1 1 1"}, {"-u FREE", "1 1 1"}, {"--metadataignore y A", "0 1 1"},
			{"--metadataignore y FREE", "0 1 0"}, {"-u --metadataignore n A", "1 1 0"},
			{"-xn --metadataignore n FREE", "1 1 0"}, {"--metadataignore n FREE", "1 1 1"},
		} {
			args := strings.Fields(strings.NewReplacer("A", a, "FREE", free).Replace(step.line))
			out, errs, code := run(append([]string{"pvchange"}, args...)...)
			refused := strings.HasPrefix(step.line, "-xn")
			done := strings.Contains(out, "1 physical volume changed / 0 physical volumes not changed")
			if refused != (code != 0) || refused == done {
				t.Errorf("pvchange %s: exit %d %s%s", step.line, code, out, errs)
			}
			for _, look := range []func(...string) (string, string, int){p.ours, p.theirs} {
				out, errs, code := look("pvs", "--noheadings", "-o", "pv_mda_used_count", "-O", "pv_name")
				if got := strings.Join(strings.Fields(out), " "); got != step.used || code != 0 || errs != "" {
					t.Errorf("after pvchange %s areas in use are %s, want %s; %s", step.line, got, step.used, errs)
				}
			}
			if _, errs, code := p.theirs("vgck", "vg0"); code != 0 || errs != "" {
				t.Errorf("after pvchange %s vgck of lvm2 says %s", step.line, errs)
			}
		}
		out, _, _ := p.theirs("pvs", "--noheadings", "-o", "pv_uuid", a, free)
		for _, id := range strings.Fields(out) {
			if seen[id] {
				t.Errorf("the UUID %s stayed", id)
			}
			seen[id] = true
		}
	}
	_, errs, code := p.ours("pvchange", "--metadataignore", "y", a, b)
	if code != 5 || !strings.Contains(errs, "Cannot disable all metadata areas in volume group vg0") {
		t.Errorf("the last area: exit %d %s", code, errs)
	}
	if _, errs, code := p.ours("pvchange", "--metadataignore", "n", a); code != 0 {
		t.Error(errs)
	}
	p.agree("after all", "b", "vgs")
}

// A snapshot of the disks becomes an independent group, with the name that LVM2 would choose.
func TestImportCloneAsLVM2(t *testing.T) {
	t.Parallel()
	var names [2]string
	for side := range 2 {
		p := newPeer(t, 2)
		run := []func(...string) (string, string, int){p.ours, p.theirs}[side]
		must := func(args ...string) string {
			t.Helper()
			out, errs, code := run(args...)
			if code != 0 || args[0] == "vgimportclone" && out+errs != "" {
				t.Fatalf("%q: exit %d %s%s", args, code, out, errs)
			}
			return out
		}
		if _, errs, code := p.ours("vgcreate", "-s", "1m", "vg0", p.devices[0], p.devices[1]); code != 0 {
			t.Fatal(errs)
		}
		if _, errs, code := p.ours("lvcreate", "-an", "-l", "3", "-n", "x", "vg0"); code != 0 {
			t.Fatal(errs)
		}
		clones := []string{}
		for _, d := range slices.Clone(p.devices) {
			c, err := os.ReadFile(p.files[d])
			file := p.files[d] + ".copy"
			if err := errors.Join(err, os.WriteFile(file, c, 0o600)); err != nil {
				t.Fatal(err)
			}
			dev := testlvm.Loop(t, file)
			clones, p.files[dev] = append(clones, dev), file
		}
		p.devices = append(p.devices, clones...)
		p.configure()
		before := make([]string, 2)
		for i, d := range p.devices[:2] {
			b, err := os.ReadFile(p.files[d])
			before[i] = string(b)
			if err != nil {
				t.Fatal(err)
			}
		}

		call := func(args ...string) {
			must(append(append([]string{"vgimportclone"}, args...), clones...)...)
			out, errs, _ := p.theirs("vgs", "--noheadings", "-o", "vg_name,pv_count,lv_count", "-O", "vg_name")
			names[side] += strings.Join(strings.Fields(out), " ") + errs + "\n"
		}
		if _, _, code := run("vgimportclone", clones[0]); code != 5 {
			t.Errorf("half of a copy: exit %d", code)
		}
		call()
		call()
		call("-n", "new")
		call("-n", "vg0")
		must("vgexport", "vg01")
		_, errs, code := run("vgimportclone", clones[0], clones[1])
		if code != 5 || !strings.Contains(errs, "--import") {
			t.Errorf("an exported one: exit %d %s", code, errs)
		}
		call("--import")
		p.agree("after all", "b", "vgs")
		for i, d := range p.devices[:2] {
			if b, err := os.ReadFile(p.files[d]); err != nil || string(b) != before[i] {
				t.Errorf("the original has changed: %v", err)
			}
		}
	}
	if names[0] != names[1] {
		t.Errorf("ours\n%slvm2\n%s", names[0], names[1])
	}
}
