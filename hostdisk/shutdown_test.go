package hostdisk

import (
	"fmt"
	"strings"
	"testing"
)

func TestUnsafeShutdownIsReported(t *testing.T) {
	for want, script := range map[string]string{
		"<nil>":         `echo PropagatesStopTo=pods.slice`,
		"version 249":   `exit 0`,
		"cgroup driver": `echo PropagatesStopTo=pods.slice; test $1 = show`,
	} {
		fakeProgram(t, "systemctl", script)
		if got := fmt.Sprint(checkSlice(t.Context(), "pods.slice")); !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
