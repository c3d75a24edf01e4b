// Package node is the node plugin of the CSI driver. It runs in the root directory of the host, and
// attaches disks with package hostdisk. It reads the state of its volumes from the host, so a restart
// interrupts no I/O.
package node

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"go.uber.org/zap"
	"google.golang.org/grpc/status"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// operationTime limits an operation, except for a filesystem check.
const operationTime = 10 * time.Minute

// Config configures the node plugin.
type Config struct {
	// Name is the name of the Kubernetes node.
	Name string
	// StateDir holds the node's key and the addresses of the cluster.
	StateDir string
	// MaxVolumes is how many volumes the scheduler may assign to the node, or 0 for no limit.
	MaxVolumes int64
	// TrimInterval is how often each filesystem is trimmed, or 0 for never.
	TrimInterval time.Duration
}

// diskHost is the part of hostdisk.Host that the plugin uses.
type diskHost interface {
	PrepareShutdown(ctx context.Context, slice string) error
	CheckShutdown(ctx context.Context, slice string) error
	HideContents(ctx context.Context) error
	Volumes() ([]string, error)
	State(volume string) (hostdisk.State, error)
	Attach(ctx context.Context, c hostdisk.Cluster, w hostdisk.Wish) (hostdisk.Disk, error)
	Grow(ctx context.Context, c hostdisk.Cluster, volume string) (int64, error)
	Follow(ctx context.Context, c hostdisk.Cluster, volume string) error
	Thaw(ctx context.Context, volume string) error
	Abandon(ctx context.Context, volume string, grant uint64) error
	Detach(ctx context.Context, c hostdisk.Cluster, volume string, force bool) error
}

// Server implements the CSI node service.
type Server struct {
	csi.UnimplementedNodeServer
	config  Config
	log     *zap.Logger
	host    diskHost
	cluster *connection
	ops     *plugin.Operations
	polls   *plugin.Operations // probes, which neither wait for ops nor are logged
	trims   sync.Map           // a function that ends the running trim of a volume, by its UUID
	// access is accessInChild, except in tests.
	access    func(ctx context.Context, d *disk, action string, awaitExit bool) (*accessResult, error)
	hasCgroup bool // toolCgroup was usable at the start

	preparing sync.Mutex
	prepared  bool // prepareHost has succeeded
}

// New creates the node's key if there is none, cleans up after the previous boot, and prepares the
// host for claims and for its next shutdown. Missing packages and a failed preparation are only logged,
// because the pod of such a node would otherwise block every upgrade of the DaemonSet.
func New(ctx context.Context, c Config, log *zap.Logger) (*Server, error) {
	if missing := hostdisk.Lacks(""); len(missing) > 0 {
		log.Warn("required packages are not installed, so this node cannot use volumes", zap.Strings("packages", missing))
	}
	conn, err := openConnection(c.StateDir, log)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, operationTime)
	defer cancel()
	host := &hostdisk.Host{Log: log.Sugar().Infof, Warn: log.Sugar().Warnf, External: true, NoPartitions: true}
	s := &Server{config: c, log: log, cluster: conn, ops: plugin.NewOperations(operationTime, log),
		polls: plugin.NewOperations(operationTime, zap.NewNop()), host: host, access: accessInChild}
	host.BeforeGrow = s.checkThawed
	s.hasCgroup = s.useCgroup(ctx)
	if err := host.RemoveLeftovers(ctx); err != nil {
		log.Warn("records of the previous boot not removed", zap.Error(err))
	}
	if err := s.prepareHost(ctx); err != nil {
		log.Warn("this node cannot stage volumes", zap.Error(err))
	}
	return s, nil
}

// Serve serves requests and watches the staged volumes until ctx is done. It does not wait for probes,
// which change nothing and can be blocked indefinitely.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	defer s.ops.Wait()
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() { s.watch(ctx) })
	wg.Go(func() { s.trimRegularly(ctx) })
	return plugin.Serve(ctx, l, s.log, &csi.Node_ServiceDesc, s)
}

// NodeGetInfo returns the ID of the node.
func (s *Server) NodeGetInfo(context.Context, *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	return &csi.NodeGetInfoResponse{NodeId: plugin.NodeID(s.config.Name, s.cluster.key.ID),
		MaxVolumesPerNode: s.config.MaxVolumes}, nil
}

// NodeGetCapabilities returns the optional calls that the plugin implements.
func (s *Server) NodeGetCapabilities(context.Context, *csi.NodeGetCapabilitiesRequest) (
	*csi.NodeGetCapabilitiesResponse, error) {
	var out csi.NodeGetCapabilitiesResponse
	for _, c := range []csi.NodeServiceCapability_RPC_Type{
		csi.NodeServiceCapability_RPC_STAGE_UNSTAGE_VOLUME,
		csi.NodeServiceCapability_RPC_GET_VOLUME_STATS,
		csi.NodeServiceCapability_RPC_EXPAND_VOLUME,
		csi.NodeServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
	} {
		out.Capabilities = append(out.Capabilities, &csi.NodeServiceCapability{
			Type: &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: c}}})
	}
	return &out, nil
}

// advise gives an error of package hostdisk a next step if it has none. It also replaces the
// "clusteradm disk" commands, which do not work on a Kubernetes node.
func (s *Server) advise(volume string, err error) error {
	if _, complete := status.FromError(err); complete { // includes nil
		return err
	}
	e := api.AsError(err)
	next := e.Next
	switch {
	case errors.Is(err, hostdisk.ErrMountRefused):
		next = "see dmesg on " + s.config.Name + "; then correct the mountOptions of the PersistentVolume, or repair the " +
			"volume as Troubleshooting in the manual's page on Kubernetes describes"
	case errors.Is(err, hostdisk.ErrNoFilesystem): // only a read-only volume is not formatted
		next = "fill a ReadWriteOnce claim from a pod, and then use it as the dataSource of a new read-only claim"
	case errors.Is(err, hostdisk.ErrNeedsRepair):
		next = "take a snapshot, and repair the volume as Troubleshooting in the manual's page on Kubernetes describes"
	case errors.Is(err, hostdisk.ErrOtherContents): // the failed attach has removed the device that the advice names
		next = "check the claim's fsType and volumeMode, and see Troubleshooting in the manual's page on Kubernetes"
	case next == "" || strings.Contains(next, "clusteradm disk"):
		next = advice.Run("volume status %s", volume) + " on a storage node, then multipath -ll and dmesg on " + s.config.Name
	}
	return api.Errorf(e.Code, next, "%v", err).WithReason(e.Reason)
}
