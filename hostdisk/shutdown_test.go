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

func TestShutdownRemovesAnOverlay(t *testing.T) {
	for _, name := range []string{"umount", "dmsetup"} {
		fakeProgram(t, name, `echo "${0##*/} $*"`)
	}
	for _, name := range []string{"fsfreeze", "blockdev", "sync"} {
		fakeProgram(t, name, "")
	}
	fakeProgram(t, "findmnt", `case $* in */dev/dm-2) echo /staged ;; *) exit 1 ;; esac`)
	out, err := scriptIn(t, map[string]string{claimRecord: `{"wwid":"36"}`, "/sys/block/dm-1/dm/uuid": "mpath-36",
		"/sys/block/dm-1/holders/dm-2/dm/name": overlayPrefix + "36", "/sys/block/dm-1/holders/dm-3/dm/name": "vm-root"},
		shutdownScriptText, "flush").CombinedOutput()
	if want := "umount --all-targets /dev/dm-2\ndmsetup remove --noudevsync blockhouse-replay-36\n"; err != nil || string(out) != want {
		t.Errorf("got %q, %v; want %q", out, err, want)
	}
}
