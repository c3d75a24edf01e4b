package machines_test

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

// A node name belongs to the key of the machine that joined last. Members from format 1 record
// their keys once the format allows it. A node with an outdated state does not refuse a node that
// has joined since.
func TestANameBelongsToOneKey(t *testing.T) {
	t.Parallel()
	old, first, second := strings.Repeat("0", 64), strings.Repeat("1", 64), strings.Repeat("2", 64)
	l := bootstrapped(t)
	r := l.join("n2")
	former := func(c *machines.Cluster, number int, key string) (is bool) {
		c.Read(func(v machines.View) { is = v.Members.Former("n2", number, key) })
		return is
	}
	knows := func(number int) (is bool) {
		l.c.Read(func(v machines.View) { is = v.Members.Knows(number) })
		return is
	}
	if former(l.c, 0, first) || knows(0) {
		t.Error("somebody is judged by a key while the first format is in force")
	}

	l.reports("n1", machines.Format)
	l.reports("n2", machines.Format)
	must[uint32](l, settings.Activate{Format: machines.Format})
	if former(l.c, 0, first) || former(l.c, 0, old) {
		t.Error("a member is judged by a key that nobody has noted")
	}
	l.refused(members.SetKey{Node: "n2", Incarnation: r.Incarnation + 1, Key: old}, fsm.ErrConflict, 4)
	must[members.Record](l, members.SetKey{Node: "n2", Incarnation: r.Incarnation, Key: first})
	must[members.Record](l, members.SetKey{Node: "n2", Incarnation: r.Incarnation, Key: old}) // too late
	if former(l.c, 0, first) || !former(l.c, 0, old) {
		t.Errorf("the key of n2 is %s", l.member("n2").Key)
	}
	behind := restore(t, snapshot(t, l.c))

	for _, c := range []fsm.Command{
		members.Leave{Node: "n2", Incarnation: r.Incarnation},
		members.Leave{Node: "n2", Incarnation: r.Incarnation, Done: true},
	} {
		must[members.Record](l, c)
	}
	if res := l.apply(members.Remove{Node: "n2"}); res.Err != nil {
		t.Fatal(res.Err)
	}
	if active, lowest := l.c.Formats([]string{"n1", "n2"}); active != machines.Format || lowest != active {
		t.Errorf("n2, which still votes, knows format %d: it cannot join anew", lowest)
	}
	l.token(machines.Format, members.Roles{Storage: true, Voter: true})
	add := joining(machines.Format, "id", sum("secret"), "n2")
	add.Key = second
	now := must[members.Record](l, add)
	if former(l.c, now.Index, second) || !former(l.c, 0, first) || !knows(now.Index) || knows(now.Index+1) {
		t.Errorf("after it has joined anew: %+v", l.member("n2"))
	}
	if former(behind, now.Index, second) || former(behind, 0, first) {
		t.Error("a node that is behind refuses who is a member, or was one when it last heard")
	}
}
