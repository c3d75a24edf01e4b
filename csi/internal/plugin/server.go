// Package plugin has what the controller and the node plugin of the CSI driver share: the gRPC
// server, identifiers, access modes, error codes, and the serialization of operations.
package plugin

import (
	"context"
	"fmt"
	"io/fs"
	"net"
	"path/filepath"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

// Name is the name of the driver in Kubernetes.
const Name = "csi.blockhouse.io"

// Listen listens on a Unix socket, given as a path or as unix://PATH. It replaces the socket of a
// process that has exited. Closing the listener leaves the file, because the node plugin changes
// its root directory after Listen.
func Listen(endpoint string) (net.Listener, error) {
	path := strings.TrimPrefix(endpoint, "unix://")
	if !filepath.IsAbs(path) {
		return nil, fmt.Errorf("invalid endpoint %q: must be a Unix socket, such as unix:///csi/csi.sock", endpoint)
	}
	if err := sockname.RemoveStale(path); err != nil {
		return nil, fmt.Errorf("listen on %s: %w", path, err)
	}
	l, err := sockname.Listen(path, fs.ModePerm) // the umask decides whether the sidecars need root
	if err != nil {
		return nil, err
	}
	l.SetUnlinkOnClose(false)
	return l, nil
}

// Serve serves the identity service and one more service until ctx is done. It then waits for the
// calls that are in progress. Handlers may return errors of package api.
func Serve(ctx context.Context, l net.Listener, log *zap.Logger, service *grpc.ServiceDesc, handlers any) error {
	s := grpc.NewServer(grpc.UnaryInterceptor(reportErrors(log)))
	csi.RegisterIdentityServer(s, identity{})
	s.RegisterService(service, handlers)
	defer context.AfterFunc(ctx, s.GracefulStop)()
	log.Info("serving", zap.String("service", service.ServiceName), zap.String("version", version.Version))
	return s.Serve(l)
}

// reportErrors converts and logs errors. It logs no requests, which may contain secrets.
func reportErrors(log *zap.Logger) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, request any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		response, err := handle(ctx, request)
		if err != nil {
			err = Status(err).Err()
			log.Warn("call failed", zap.String("call", info.FullMethod), zap.Error(err))
			return nil, err
		}
		return response, nil
	}
}

type identity struct {
	csi.UnimplementedIdentityServer
}

func (identity) GetPluginInfo(context.Context, *csi.GetPluginInfoRequest) (*csi.GetPluginInfoResponse, error) {
	return &csi.GetPluginInfoResponse{Name: Name, VendorVersion: version.Version}, nil
}

func (identity) GetPluginCapabilities(context.Context, *csi.GetPluginCapabilitiesRequest) (
	*csi.GetPluginCapabilitiesResponse, error) {
	return &csi.GetPluginCapabilitiesResponse{Capabilities: []*csi.PluginCapability{
		{Type: &csi.PluginCapability_Service_{
			Service: &csi.PluginCapability_Service{Type: csi.PluginCapability_Service_CONTROLLER_SERVICE}}},
		{Type: &csi.PluginCapability_VolumeExpansion_{
			VolumeExpansion: &csi.PluginCapability_VolumeExpansion{Type: csi.PluginCapability_VolumeExpansion_ONLINE}}},
	}}, nil
}

// Probe does not contact the cluster, so that a storage outage does not restart the driver's pods.
func (identity) Probe(context.Context, *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	return &csi.ProbeResponse{Ready: wrapperspb.Bool(true)}, nil
}
