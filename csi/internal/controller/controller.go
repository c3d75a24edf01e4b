// Package controller is the controller of the CSI driver. It translates each call into requests of
// one tenant, and stores no state.
package controller

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
)

// operationTime is shorter than the timeout of the sidecars in the Helm chart, so that users see
// the cluster's explanation of a timeout.
const operationTime = 50 * time.Second

// Server implements the CSI controller service.
type Server struct {
	csi.UnimplementedControllerServer
	tokens tokenFile
	log    *zap.Logger
	ops    *plugin.Operations
	idle   idleHosts
}

// New returns a controller for the tenant whose token is in a file. It does not connect yet. The
// controller removes the host record of a node that has had no volume for hostRetention, unless that is 0.
func New(file string, hostRetention time.Duration, log *zap.Logger) (*Server, error) {
	s := &Server{tokens: tokenFile{path: file}, log: log, ops: plugin.NewOperations(operationTime, log),
		idle: idleHosts{retention: hostRetention}}
	if _, err := s.tokens.tenant(); err != nil {
		return nil, err
	}
	return s, nil
}

// Serve serves requests until ctx is done.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	defer s.ops.Wait()
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() { s.expireHosts(ctx) })
	return plugin.Serve(ctx, l, s.log, &csi.Controller_ServiceDesc, s)
}

// change runs f as the only operation on a volume.
func change[T any](ctx context.Context, s *Server, name string, id plugin.VolumeID,
	f func(context.Context, *tenant) (*T, error)) (*T, error) {
	t, err := s.tokens.tenantFor(id)
	if err != nil {
		return nil, err
	}
	return plugin.Run(ctx, s.ops, name, id.UUID, func(ctx context.Context) (*T, error) { return f(ctx, t) })
}

// ControllerGetCapabilities returns the optional calls that the controller implements.
func (s *Server) ControllerGetCapabilities(context.Context, *csi.ControllerGetCapabilitiesRequest) (
	*csi.ControllerGetCapabilitiesResponse, error) {
	var out csi.ControllerGetCapabilitiesResponse
	for _, c := range []csi.ControllerServiceCapability_RPC_Type{
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME,
		csi.ControllerServiceCapability_RPC_PUBLISH_UNPUBLISH_VOLUME,
		csi.ControllerServiceCapability_RPC_PUBLISH_READONLY,
		csi.ControllerServiceCapability_RPC_LIST_VOLUMES,
		csi.ControllerServiceCapability_RPC_LIST_VOLUMES_PUBLISHED_NODES,
		csi.ControllerServiceCapability_RPC_GET_CAPACITY,
		csi.ControllerServiceCapability_RPC_EXPAND_VOLUME,
		csi.ControllerServiceCapability_RPC_MODIFY_VOLUME,
		csi.ControllerServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_SNAPSHOT,
		csi.ControllerServiceCapability_RPC_LIST_SNAPSHOTS,
		csi.ControllerServiceCapability_RPC_CLONE_VOLUME,
	} {
		out.Capabilities = append(out.Capabilities, &csi.ControllerServiceCapability{
			Type: &csi.ControllerServiceCapability_Rpc{Rpc: &csi.ControllerServiceCapability_RPC{Type: c}}})
	}
	return &out, nil
}
