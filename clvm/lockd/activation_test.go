package lockd

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

const startVG0 = "start_vg vg_name=vg0 vg_lock_args=1.0.0:test opts=wait"

// The lock of a volume is released when its command ends without having activated it.
func TestAFailedActivationBlocksNoHost(t *testing.T) {
	t.Parallel()
	nodes := dlmtest.New(t, 2)
	command := connect(t, runAs(t, nodes, 1, Options{Inactive: func(uuid string) bool { return uuid == "failed" }}))
	other := connect(t, run(t, nodes, 2))
	const activate = "lock_lv mode=ex opts=persistent vg_name=vg0 lv_uuid="
	command.wants(startVG0, done)
	other.wants(startVG0, done)
	command.wants(activate+"active", done)
	command.wants(activate+"failed", done)
	other.wants(activate+"failed", busy)
	_ = command.c.Close()
	testwait.Until(t, "the lock of the failed activation is released", time.Minute, func() bool {
		return other.ask(activate + "failed")["op_result"] == "0"
	})
	other.wants(activate+"active", busy)
}

// Two hosts that had activated a volume with an unfinished pvmove would both run that move.
func TestOneHostActivatesAMovingVolume(t *testing.T) {
	t.Parallel()
	nodes := dlmtest.New(t, 2)
	var moved atomic.Bool
	o := Options{Moving: func(context.Context, string, string) bool { return !moved.Load() }}
	one, two := connect(t, runAs(t, nodes, 1, o)), connect(t, runAs(t, nodes, 2, o))
	const activate = "lock_lv mode=sh opts=persistent vg_name=vg0 lv_uuid=data"
	one.wants(startVG0, done)
	two.wants(startVG0, done)
	one.wants(activate, done)
	two.wants(activate, busy)
	moved.Store(true)
	two.wants(activate, done)
}

func TestStatusAndConversion(t *testing.T) {
	t.Parallel()
	c := connect(t, runAs(t, dlmtest.New(t, 1), 1,
		Options{MayShare: func(context.Context, string) error { return errors.New("a LUN") }}))
	c.wants("vg_status vg_name=vg0", notFound)
	c.wants("init_vg cmd=vgchange vg_name=vg0", inUse)
	c.wants("init_vg cmd=vgcreate vg_name=vg0", done)
	c.wants(startVG0, done)
	c.wants("vg_status vg_name=vg0", done)
}

func TestCommandLines(t *testing.T) {
	t.Parallel()
	for line, grows := range map[string]bool{"-L +4M vg0/a": true, "vg0/a --extents=+1": true, "-l+100%FREE vg0/a": true,
		"-L 4M vg0/a": false, "--size -4M vg0/a": false, "vg0/a": false} {
		if onlyGrows("lvresize", strings.Fields("lvresize "+line)) != grows {
			t.Errorf("lvresize %s: want %v", line, grows)
		}
	}
	if !hasRefresh([]string{"lvchange", "--refr"}) || hasRefresh([]string{"lvchange", "-an", "--readonly"}) {
		t.Error("--refresh is not recognized")
	}
}
