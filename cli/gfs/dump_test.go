package gfs

import (
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// These rules list the intentional differences from the output of gfs2_edit 3.5.0. Everything else
// is identical byte for byte, except for empty lines and trailing spaces.
var (
	editTheirs = []struct {
		re, why, with string
	}{
		{`(?m)^-{6,}.*$`, "lines of dashes, some with a title", ""},
		{`(?m)^(  di_mode .*)\(decimal\)`, "the mode is octal, not decimal", "$1(octal)"},
		{`(?m)^Directory block: .*(\(\d+ dirents\))\.?$`,
			"the leaf's header as one line: zeroes for a dinode, lf_dirent_format in the wrong byte order for a leaf",
			"Directory block $1."},
		{`(?m)^(  l[hd]_\w+ +0x)([0-9A-F]{8}\(hex\))`, "two fields in capital letters", "$1\x01$2"},
		{`(?s)^Block #RG List.*?(RG index entries found)`, "rgs begins with the inode of rindex", "$1"},
		{`(?m)^Block #Journal Status: .*$`, "a title in the place of a block number", ""},
		{`(?ms)^This directory contains \d+ indirect blocks\nIndirect blocks:\n`, "leaves are no indirect blocks", ""},
		{`(?m)^\d+: 0x0 => (0x[0-9a-f]+) / (\d+)\nDirectory block`, "a leaf under its number in the list", "Leaf at $2 ($1)"},
		{`(?m)^  lf_nsec .*$`, "left out below, where ours has more fields of that name", ""},
		{`(?m)^  lh_nsec .*$`, "the same", ""},
	}
	editOurs = []struct{ re, why, with string }{
		{`(?m)^  (mh_jid|di_generation|\w+_nsec) .*$`, "fields that gfs2_edit leaves out", ""},
	}
	blanks = regexp.MustCompile(`(?m) +$`)
	empty  = regexp.MustCompile(`\n{2,}`)
	upper  = regexp.MustCompile("\x01[0-9A-F]+")
)

// TestLikeGfs2Edit checks that gfs2_edit -p prints the same output as the original.
func TestLikeGfs2Edit(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "gfs2_edit")
	norm := func(s string, rules []struct{ re, why, with string }) string {
		for _, r := range rules {
			s = regexp.MustCompile(r.re).ReplaceAllString(s, r.with)
		}
		s = upper.ReplaceAllStringFunc(s, func(x string) string { return strings.ToLower(x[1:]) })
		return strings.Trim(empty.ReplaceAllString(blanks.ReplaceAllString(s, ""), "\n"), "\n")
	}
	img := gfstest.Load(t, gfstest.Clean4096)
	for _, v := range []string{
		"sb", "size", "master", "root", "jindex", "journals", "per_node", "inum", "statfs", "rindex", "rgs", "quota", "sb master",
		"0x10", "17", "4132",
		"4657", "4690", "4947", "8280", // stuffed, one level, two levels, a link
		"5723", "7276", // a directory with a hash table, a leaf of it
		"0xe1", "0x20fd", // a log header, the data of an attribute
		"22 blocktype", "22 blockrg", "22 blockalloc", "4657 field di_size", "4657 field di_mode",
	} {
		args := append(append([]string{"-p"}, strings.Fields(v)...), img)
		want, got := theirs(t, "", "gfs2_edit", args...), ours(t, "", "gfs2_edit", args...)
		if d := cmp.Diff(norm(want.out, editTheirs), norm(got.out, editOurs)); d != "" || got.rc != want.rc || got.err != "" {
			t.Errorf("gfs2_edit -p %s: exit %d %s, -real +ours\n%s", v, got.rc, got.err, d)
		}
	}
	// Compare the dump of a dirty journal.
	dirty := gfstest.Load(t, gfstest.Dirty4096)
	if d := cmp.Diff(norm(theirs(t, "", "gfs2_edit", "-p", "journal0", dirty).out, nil),
		norm(ours(t, "", "gfs2_edit", "-p", "journal0", dirty).out, nil)); d != "" {
		t.Errorf("journal0: %s", d)
	}
	// Without a view, the command shows the superblock, as the original's manual specifies.
	if r := ours(t, "", "gfs2_edit", "-p", img); r.rc != 0 || !strings.Contains(r.out, "sb_bsize") {
		t.Errorf("%+v", r)
	}
	// The original prints bogus output in these cases. It shows a nonexistent group as zeros, and
	// parses the value of an attribute as the next attribute.
	if r := ours(t, "", "gfs2_edit", "-p", "rg", "99", img); r.rc != 1 ||
		!strings.Contains(r.err, "has 3 resource groups, numbered 0 to 2") {
		t.Errorf("%+v", r)
	}
	if r := ours(t, "", "gfs2_edit", "-p", "0x20bc", img); strings.Count(r.out, "ea_rec_len") != 2 ||
		!strings.Contains(r.out, "user.big\n") {
		t.Errorf("%+v", r)
	}
	// Change a field and read it back with the original.
	if r := ours(t, "", "gfs2_edit", "-p", "4657", "field", "di_nlink", "5", img); r.rc != 0 {
		t.Errorf("%+v", r)
	}
	if r := theirs(t, "", "gfs2_edit", "-p", "4657", "field", "di_nlink", img); strings.TrimSpace(r.out) != "5" {
		t.Errorf("%+v", r)
	}
	for _, args := range []string{"", "IMG", "-p sb blocktype x IMG", "-p nosuch IMG", "rgcount x IMG", "-p sb /nonexistent"} {
		if r := ours(t, "", "gfs2_edit", strings.Fields(strings.ReplaceAll(args, "IMG", img))...); r.rc != 1 || r.err == "" {
			t.Errorf("gfs2_edit %s: %+v", args, r)
		}
	}
}
