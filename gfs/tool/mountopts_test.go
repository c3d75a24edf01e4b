package tool

import (
	"errors"
	"testing"
)

func TestQuotedContext(t *testing.T) {
	t.Parallel()
	const context = `context="system_u:object_r:container_file_t:s0:c1,c2"`
	m, err := ParseMountArgs("noatime,"+context+",acl", false)
	if err != nil || m.Data() != "acl,"+context {
		t.Errorf("got %q, %v", m.Data(), err)
	}
	if m, err := ParseMountArgs("context=u:r:t:s0:c1,c2", true); !errors.Is(err, ErrOption) {
		t.Errorf("a sloppy mount drops a category: %q, %v", m.Data(), err)
	}
	// The kernel's gfs2 would split at these commas, and so get options that were never checked.
	for _, list := range []string{`context="a,lockproto=lock_nolock`, `locktable="a:b,lockproto=lock_nolock,x"`} {
		if _, err := ParseMountArgs(list, false); !errors.Is(err, ErrOption) {
			t.Errorf("%s: %v", list, err)
		}
	}
}
