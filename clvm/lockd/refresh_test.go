package lockd

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
)

// lvextend has the volume refreshed on exactly the other hosts that have it active.
func TestRefreshReachesTheOtherUsers(t *testing.T) {
	t.Parallel()
	nodes := dlmtest.New(t, 3)
	refreshed := make(chan string, 2)
	refresh := func(_ context.Context, volume string, hosts []string) error {
		refreshed <- volume + " " + strings.Join(hosts, ",")
		if volume == "vg0/data2" {
			return errors.New("lvchange has failed")
		}
		return nil
	}
	one, two, three := connect(t, runAs(t, nodes, 1, Options{Refresh: refresh})), connect(t, run(t, nodes, 2)), connect(t, run(t, nodes, 3))
	for c, name := range map[*client]string{one: "data", two: "data", three: "data2"} {
		c.wants(startVG0, done)
		c.wants("lock_lv mode=sh opts=persistent vg_name=vg0 lv_uuid="+name+" lv_name="+name, done)
	}
	one.wants("refresh_lv path=/dev//vg0/unused", done)
	one.wants("refresh_lv path=/dev//vg0/data", done)
	one.wants("refresh_lv path=/dev/vg0/data2", cannot)
	one.wants("refresh_lv path=/dev/vg1/data", notStarted)
	if got := <-refreshed + "; " + <-refreshed; got != "vg0/data n2; vg0/data2 n3" {
		t.Errorf("the refreshes are %q", got)
	}
}
