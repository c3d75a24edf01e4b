package resource

import (
	"slices"
	"strings"
	"testing"
)

func TestParseMountsSurvivesLongAndInvalidLines(t *testing.T) {
	t.Parallel()
	deep := "/home/u" + strings.Repeat("/d", 40<<10)
	text := "34 1 invalid\n35 1 0:50 / " + deep + " rw - fuse.sshfs u@h: rw\n" +
		`36 35 98:0 /root /srv/my\040db rw,noatime master:1 - ext4 /dev/sda rw` + "\n" +
		"37 35 0:51 / /srv/tmp rw - tmpfs  rw\n" // the source is empty
	want := []mount{{"0:50", deep, "fuse.sshfs", "u@h:"}, {"98:0", "/srv/my db", "ext4", "/dev/sda"}, {"0:51", "/srv/tmp", "tmpfs", ""}}
	if got := parseMounts(text); !slices.Equal(got, want) {
		t.Errorf("got %.100q, want %q", got, want)
	}
}
