package node

import (
	"errors"
	"strings"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
)

func TestStageRepeatsAFailedSetup(t *testing.T) {
	host := &fakeHost{setupErr: errors.New("the bus is down")}
	s := host.server()
	w := &staging{Access: plugin.Access{Filesystem: "ext4"}, dir: t.TempDir(), attachment: &testAttachment}
	if err := s.stage(t.Context(), w); err == nil || !strings.Contains(err.Error(), "the bus is down") || host.state.Grant != 0 {
		t.Errorf("got %v and grant %d, want a refusal with the cause", err, host.state.Grant)
	}
	host.setupErr = nil
	if err := s.stage(t.Context(), w); err != nil || host.state.Grant == 0 {
		t.Errorf("after the repair: got %v and grant %d", err, host.state.Grant)
	}
}

func TestUnsafeShutdownIsLogged(t *testing.T) {
	for _, unsafe := range []error{nil, errors.New("systemd is too old")} {
		core, logs := observer.New(zap.WarnLevel)
		s := (&fakeHost{shutdownErr: unsafe}).server()
		s.log = zap.New(core)
		err := s.prepareHost(t.Context())
		// The manual quotes this message.
		warnings := logs.FilterMessage("this node must be drained before every reboot").FilterFieldKey("error")
		if err != nil || (warnings.Len() == 1) != (unsafe != nil) {
			t.Errorf("%v: got %v and the log %v", unsafe, err, logs.All())
		}
	}
}
