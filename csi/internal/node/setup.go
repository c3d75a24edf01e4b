package node

import (
	"context"
	"errors"
	"io/fs"
	"os"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// podSlice contains all pods if the kubelet uses the cgroup driver systemd.
const podSlice = "kubepods.slice"

// toolCgroup contains the plugin's child processes. One that waits for a disk would otherwise keep the
// plugin's pod from terminating, and Kubernetes from starting the next one.
const toolCgroup = "/sys/fs/cgroup/blockhouse-csi"

// prepareHost installs the shutdown unit and the udev rule, unless an earlier call has succeeded. No disk
// may be attached without them.
func (s *Server) prepareHost(ctx context.Context) error {
	s.preparing.Lock()
	defer s.preparing.Unlock()
	if s.prepared {
		return nil
	}
	if err := errors.Join(s.host.PrepareShutdown(ctx, podSlice), s.host.HideContents(ctx)); err != nil {
		return api.Errorf(api.CodeRefused, "fix that cause on "+s.config.Name+", and wait for the kubelet's next attempt",
			"prepare node %s for volumes: %v", s.config.Name, err)
	}
	if err := s.host.CheckShutdown(ctx, podSlice); err != nil {
		s.log.Warn("this node must be drained before every reboot", zap.Error(err))
	}
	s.prepared = true
	return nil
}

// useCgroup makes child processes start in toolCgroup, and reports whether that works.
func (s *Server) useCgroup(ctx context.Context) bool {
	err := run.UseCgroup(ctx, toolCgroup)
	if err != nil {
		s.log.Warn("cgroup for tools not usable, so a disk that hangs can keep the pod from terminating", zap.Error(err))
	}
	return err == nil
}

// restoreCgroup creates toolCgroup again if another program has removed it while it was empty. No child
// process can start until then.
func (s *Server) restoreCgroup(ctx context.Context) {
	if _, err := os.Stat(toolCgroup); s.hasCgroup && errors.Is(err, fs.ErrNotExist) && s.useCgroup(ctx) {
		s.log.Warn("cgroup for tools was removed, and has been created again", zap.String("cgroup", toolCgroup))
	}
}
