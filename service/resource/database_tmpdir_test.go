package resource

import (
	"os"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func TestWhichServersGetTheirOwnTmpdir(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		value, before      string
		explicit, separate bool
	}{
		{value: "/tmp", separate: true},
		{value: "/tmp/", before: `mkdir -m 700 "$1"`, separate: true},
		{value: "/tmp", explicit: true},
		{value: "/srv/tmp"},
		{value: "/tmp", before: `mkdir -m 700 other; ln -s "$PWD/other" "$1"`},
		{value: "/tmp", before: `mkdir -m 777 "$1"`},
	} {
		dir := t.TempDir()
		l := &launch{kind: mariadb, uid: os.Geteuid()}
		l.Resource = &service.Resource{Params: map[string]string{"socket": dir + "/s.sock"}}
		if c.explicit {
			l.Params[tmpdirSetting] = c.value
		}
		own := "/tmp/" + l.tmpdirName()
		claim(t, own)
		if out, err := shell(t, dir, c.before, own); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		got := argumentsOf(l.separateTmpdir(settings{map[string]string{tmpdirSetting: c.value}}))
		if (len(got) > 0) != c.separate || c.separate && got[0] != "--tmpdir="+own {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

// removedTmpdir verifies that the server has its own temporary directory, which a check restores.
func (s *realServer) removedTmpdir() {
	dir := s.sql("SELECT @@tmpdir")
	if dir == "/tmp" {
		s.t.Fatal("the server shares /tmp")
	}
	if err := os.Remove(dir); err != nil {
		s.t.Fatal(err)
	}
	s.healthy("removed tmpdir")
	s.sql("CREATE TEMPORARY TABLE d.scratch (a INT) ENGINE = MyISAM")
}
