package lockd

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// A group that a Blockhouse command borrows is started only until the command exits, unless LVM2
// continues to use it.
func TestABorrowedGroup(t *testing.T) {
	t.Parallel()
	nodes := dlmtest.New(t, 2)
	socket := run(t, nodes, 1)
	lvm2, other := connect(t, socket), connect(t, run(t, nodes, 2))
	groups := func() string {
		l, err := List(t.Context(), socket)
		if err != nil {
			t.Fatal(err)
		}
		var names []string
		for _, g := range l.Groups {
			names = append(names, g.Name)
		}
		return strings.Join(names, " ")
	}
	becomes := func(want string) {
		t.Helper()
		testwait.Until(t, fmt.Sprintf("the started groups are %q", want), time.Minute, func() (bool, string) {
			got := groups()
			return got == want, got
		})
	}
	const ask = " vg_lock_type=dlm vg_lock_args=1.0.0:test mode=ex opts=borrow"

	one, two := connect(t, socket), connect(t, socket)
	one.wants("lock_vg vg_name=vg0 vg_lock_type=dlm vg_lock_args=1.0.0:other mode=ex opts=borrow", badArgs)
	one.wants("lock_vg vg_name=vg0"+ask, done)
	one.wants("lock_vg vg_name=vg0 mode=un", done)
	two.wants("lock_vg vg_name=vg0"+ask, done)
	_ = one.c.Close()
	two.wants("vg_update vg_name=vg0 version=3", done) // the group is still started
	becomes("vg0")
	_ = two.c.Close()
	becomes("")

	// LVM2 starts one group, and uses another, while they are borrowed.
	one = connect(t, socket)
	one.wants("lock_vg vg_name=vg1"+ask, done)
	one.wants("lock_vg vg_name=vg2"+ask, done)
	one.wants("lock_vg vg_name=vg3"+ask, done)
	lvm2.wants("start_vg vg_name=vg1", done)
	lvm2.wants("lock_lv vg_name=vg2 mode=ex opts=persistent lv_uuid=u-1", done)
	_ = one.c.Close()
	becomes("vg1 vg2")

	// A command that removes a group gets the hosts on which it is started.
	other.wants("start_vg vg_name=vg1 opts=wait", done)
	one = connect(t, socket)
	if m := one.wants("lock_vg vg_name=vg1"+ask+",alone", inUse); !strings.Contains(m["holder"], "started on n2, n1;") {
		t.Errorf("where is it started? %v", m)
	}
	one.wants("lock_vg vg_name=vg1 mode=un", notFound)
	one.wants("lock_vg vg_name=vg3"+ask+",alone", done)
}

// A refusal names the conflicting holder or the next step.
func TestRefusals(t *testing.T) {
	t.Parallel()
	for _, x := range []struct {
		refusal
		held bool
		want string
	}{
		{refusal{busy, "a: lvcreate[1] on n1"}, true, "a: lvcreate[1] on n1"},
		{refusal{starting, ""}, false, "next: clusteradm status"},
		{refusal{badArgs, ""}, false, "another cluster"},
	} {
		if err := error(&x.refusal); errors.Is(err, locks.ErrHeld) != x.held || !strings.Contains(err.Error(), x.want) {
			t.Errorf("%v, and should say %q", err, x.want)
		}
	}
}
