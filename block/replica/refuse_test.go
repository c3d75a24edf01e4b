package replica

import (
	"context"
	"strings"
	"testing"
	"time"
)

// A storage node is accepted only for volumes of which it has a replica, and only under its own
// name.
func TestMeshRefusesOthers(t *testing.T) {
	t.Parallel()
	l := newLab(t, 1<<20, "a", "b")
	l.start("a", true)
	l.start("b", true)
	c := l.start("c", false)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	for name, why := range map[string]string{"c": "node c does not have a replica", "b": "certificate, which was issued to c"} {
		c.mesh.o.Node = name
		if conn, _, err := c.mesh.dial(ctx, "a", c.v.streamHello()); err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("c says that it is %s, and has a stream: %v, %v", name, conn != nil, err)
		}
		got, err := c.mesh.Ask(ctx, "a", l.record().UUID, []byte(`{}`))
		if err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("c says that it is %s, and was answered: %s, %v", name, got, err)
		}
	}
}
