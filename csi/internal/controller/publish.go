package controller

import (
	"cmp"
	"context"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// migrationNodes is the default limit on the writers of a shared volume. A live migration needs two.
const migrationNodes = 2

// ControllerPublishVolume admits a node to a volume. Unless the volume is shared, the targets then
// refuse all other nodes.
func (s *Server) ControllerPublishVolume(ctx context.Context, q *csi.ControllerPublishVolumeRequest) (
	*csi.ControllerPublishVolumeResponse, error) {
	id, malformed := plugin.ParseVolumeID(q.GetVolumeId())
	attach, err := parseAttach(q)
	if err = cmp.Or(err, malformed); err != nil {
		return nil, err
	}
	host, key, err := plugin.ParseNodeID(q.GetNodeId())
	if err != nil {
		return nil, err
	}
	return change(ctx, s, "attach to "+host, id,
		func(ctx context.Context, t *tenant) (*csi.ControllerPublishVolumeResponse, error) {
			attach.Volume, attach.Host = id.UUID, t.owned(host)
			s.idle.reset(attach.Host)
			return t.attach(ctx, attach, key)
		})
}

// parseAttach returns the request for the cluster, without its volume and host.
func parseAttach(q *csi.ControllerPublishVolumeRequest) (*api.DiskAttach, error) {
	access, err := plugin.ParseAccess(q.GetVolumeCapability())
	if err = cmp.Or(plugin.Required("node_id", q.GetNodeId()), err); err != nil {
		return nil, err
	}
	attach := &api.DiskAttach{Shared: access.Shared, ReadOnly: access.ReadOnly || q.GetReadonly()}
	switch limit, set := q.GetVolumeContext()[keyMaxNodes]; {
	case !access.Shared:
	case access.Filesystem != "":
		// No node may write under a mounted filesystem. The cluster refuses an attachment whose limit differs
		// from that of the disk's hosts, which keeps the writers of a second PersistentVolume apart.
		attach.MaxHosts = storage.MaxDiskHosts
	case set:
		if attach.MaxHosts, err = parseNumber(limit, 1, storage.MaxDiskHosts); err != nil {
			return nil, plugin.Invalid("invalid volume attribute %s: %v; next: correct the PersistentVolume", keyMaxNodes, err)
		}
	case !access.ReadOnly:
		attach.MaxHosts = migrationNodes
	}
	return attach, nil
}

func (t *tenant) attach(ctx context.Context, q *api.DiskAttach, key string) (*csi.ControllerPublishVolumeResponse, error) {
	self, err := call(ctx, t, api.RouteGetSelf, api.None{}) // the addresses in the token may be outdated
	if err != nil {
		return nil, err
	}
	host := api.Named[api.ManagedHost]{Name: t.id.Name, Body: api.ManagedHost{Name: q.Host, Key: key}}
	if _, err := call(ctx, t, api.RouteSetManagedHost, host); err != nil {
		if api.AsError(err).Reason == api.ReasonRevoked {
			return nil, api.Errorf(api.CodeRefused, "drain the node, remove /var/lib/blockhouse-csi there, and delete the "+
				"driver's pod on it", "%v", err)
		}
		return nil, err
	}
	g, err := call(ctx, t, api.RouteAttachDisk, *q)
	if err != nil {
		if isNotFound(err) {
			return nil, api.Errorf(api.CodeNotFound, "clusteradm volume list --deleted, or clusteradm volume recover after a restore",
				"%v", err)
		}
		if api.AsError(err).Reason == api.ReasonAttached {
			return nil, api.Errorf(api.CodeRefused, "delete the pod on the other node; if that node is down, run "+
				"kubectl taint node NODE node.kubernetes.io/out-of-service=:NoExecute; if that node has no VolumeAttachment "+
				"for the volume, run "+advice.Run("disk detach %s --host %s", q.Volume, t.owned("NODE")), "%v", err)
		}
		if api.AsError(err).Reason == api.ReasonMismatch {
			return nil, api.Errorf(api.CodeExists, "delete the pods that use the same volumeHandle with another access mode, "+
				"volumeMode or maxNodes", "%v", err).WithReason(api.ReasonMismatch)
		}
		return nil, err
	}
	a := plugin.Attachment{Cluster: t.id.Cluster, Host: q.Host, Addresses: self.Addresses, CAs: self.CAs,
		Grant: g.Grant, ReadOnly: g.ReadOnly}
	return &csi.ControllerPublishVolumeResponse{PublishContext: a.Context()}, nil
}

// ControllerUnpublishVolume fences a node from a volume, and needs nothing from that node. The node
// stays registered until expireHosts removes its record.
func (s *Server) ControllerUnpublishVolume(ctx context.Context, q *csi.ControllerUnpublishVolumeRequest) (
	*csi.ControllerUnpublishVolumeResponse, error) {
	done := &csi.ControllerUnpublishVolumeResponse{}
	id, err := plugin.ParseVolumeID(q.GetVolumeId())
	host, _, malformed := plugin.ParseNodeID(q.GetNodeId())
	if err != nil || q.GetNodeId() != "" && malformed != nil { // no such attachment can exist
		return done, plugin.Required("volume_id", q.GetVolumeId())
	}
	return change(ctx, s, "detach from "+cmp.Or(host, "all nodes"), id,
		func(ctx context.Context, t *tenant) (*csi.ControllerUnpublishVolumeResponse, error) {
			if host == "" {
				return done, t.detachAll(ctx, id.UUID)
			}
			return done, t.detach(ctx, id.UUID, t.owned(host))
		})
}

func (t *tenant) detach(ctx context.Context, volume, host string) error {
	return t.remove(ctx, api.RouteDetachDisk.With(api.DiskDetach{Volume: volume, Host: host}))
}

func (t *tenant) detachAll(ctx context.Context, volume string) error {
	disks, err := list(ctx, t, api.RouteListDisks.With(api.None{}))
	for _, d := range disks.Items {
		if err == nil && d.UUID == volume && d.Host != "" { // the hosts of other owners have no name
			err = t.detach(ctx, volume, d.Host)
		}
	}
	return err
}

// publishedNodes returns the IDs of the nodes that have each volume, by its UUID. The attacher repeats
// an attachment unless it finds exactly the node's current ID, which includes the key.
func (t *tenant) publishedNodes(ctx context.Context) (map[string][]string, error) {
	disks, err := list(ctx, t, api.RouteListDisks.With(api.None{}))
	nodes := map[string][]string{}
	for _, d := range disks.Items {
		if host, own := strings.CutPrefix(d.Host, t.owned("")); own {
			nodes[d.UUID] = append(nodes[d.UUID], plugin.JoinNodeID(host, d.HostKey))
		}
	}
	return nodes, err
}
