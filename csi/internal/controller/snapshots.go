package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

var snapshotNumber = regexp.MustCompile(`^[0-9a-z]{1,32}$`)

// snapshotID returns the CSI ID of a snapshot, VOLUME-ID/SNAPSHOT-ID.
func (t *tenant) snapshotID(s *api.Snapshot) string { return t.volumeID(s.VolumeUUID) + "/" + s.ID }

func parseSnapshotID(id string) (volume plugin.VolumeID, snapshot string, ok bool) {
	id, snapshot, _ = strings.Cut(id, "/")
	volume, err := plugin.ParseVolumeID(id)
	return volume, snapshot, err == nil && snapshotNumber.MatchString(snapshot)
}

func (t *tenant) describeSnapshot(s *api.Snapshot) *csi.Snapshot {
	return &csi.Snapshot{SnapshotId: t.snapshotID(s), SourceVolumeId: t.volumeID(s.VolumeUUID), SizeBytes: s.Size,
		CreationTime: timestamppb.New(s.Created), ReadyToUse: s.State == api.SnapshotReady}
}

func snapshotLabels(parameters map[string]string) (api.Labels, error) {
	labels := api.Labels{}
	err := eachParameter("correct the VolumeSnapshotClass", parameters, func(key, value string) error {
		switch key {
		case "csi.storage.k8s.io/volumesnapshot/name":
			labels[labelSnapshot] = value
		case "csi.storage.k8s.io/volumesnapshot/namespace":
			labels[labelNamespace] = value
		case "csi.storage.k8s.io/volumesnapshotcontent/name":
		default:
			return errors.New("snapshots have no parameters")
		}
		return nil
	})
	return labels, err
}

// CreateSnapshot takes a snapshot, or returns the snapshot that an earlier call has taken.
func (s *Server) CreateSnapshot(ctx context.Context, q *csi.CreateSnapshotRequest) (*csi.CreateSnapshotResponse, error) {
	id, malformed := plugin.ParseVolumeID(q.GetSourceVolumeId())
	volume, name := id.UUID, plugin.SafeName(q.GetName())
	labels, err := snapshotLabels(q.GetParameters())
	if err = cmp.Or(plugin.Required("name", q.GetName()), err, malformed); err != nil {
		return nil, err
	}
	return change(ctx, s, "snapshot", id, func(ctx context.Context, t *tenant) (*csi.CreateSnapshotResponse, error) {
		exists, err := t.checkSnapshotName(ctx, volume, name)
		if err != nil {
			return nil, creationError(err)
		}
		create := api.SnapshotCreate{Volumes: []string{volume}, Name: name, Labels: labels, IfNotExists: true}
		taken, err := call(ctx, t, api.RouteCreateSnapshot, create)
		if err != nil {
			return nil, snapshotError(err, exists)
		}
		if len(taken.Snapshots) != 1 {
			return nil, unfinished(fmt.Errorf("the cluster returned %d snapshots instead of one", len(taken.Snapshots)))
		}
		return &csi.CreateSnapshotResponse{Snapshot: t.describeSnapshot(&taken.Snapshots[0])}, nil
	})
}

// snapshotError is like creationError, but the refusal of a snapshot that does not exist is final.
// The snapshotter does not delete a VolumeSnapshot until it has received a final result.
func snapshotError(err error, exists bool) error {
	if !exists && api.AsError(err).Code == api.CodeRefused {
		return err
	}
	return creationError(err)
}

// checkSnapshotName reports whether a snapshot exists. It refuses a name that another volume uses,
// because CSI names are unique among all volumes.
func (t *tenant) checkSnapshotName(ctx context.Context, volume, name string) (exists bool, err error) {
	l, err := list(ctx, t, api.RouteListSnapshots.With(api.SnapshotQuery{}).Select(api.ListQuery{Filter: "name=" + name}))
	for _, x := range l.Items {
		if err == nil && x.VolumeUUID != volume {
			err = api.Errorf(api.CodeExists, advice.Run("snapshot list %s", x.Volume),
				"snapshot %s already exists for volume %s", name, x.Volume)
		}
	}
	return len(l.Items) > 0, err
}

// DeleteSnapshot removes a snapshot. Its data stays while a clone still reads it.
func (s *Server) DeleteSnapshot(ctx context.Context, q *csi.DeleteSnapshotRequest) (*csi.DeleteSnapshotResponse, error) {
	id := q.GetSnapshotId()
	volume, snapshot, ok := parseSnapshotID(id)
	if !ok {
		return &csi.DeleteSnapshotResponse{}, plugin.Required("snapshot_id", id)
	}
	return change(ctx, s, "delete snapshot", volume, func(ctx context.Context, t *tenant) (*csi.DeleteSnapshotResponse, error) {
		request := api.RouteRemoveSnapshot.With(api.OfSnapshot[api.None]{Volume: volume.UUID, Name: snapshot})
		return &csi.DeleteSnapshotResponse{}, t.remove(ctx, request)
	})
}

// ListSnapshots lists snapshots by their ID. A token is the last ID of a page.
func (s *Server) ListSnapshots(ctx context.Context, q *csi.ListSnapshotsRequest) (*csi.ListSnapshotsResponse, error) {
	after, only, out := q.GetStartingToken(), q.GetSnapshotId(), &csi.ListSnapshotsResponse{}
	_, _, wellFormed := parseSnapshotID(after)
	source, _, _ := strings.Cut(only, "/")
	source = cmp.Or(q.GetSourceVolumeId(), source)
	volume, malformed := plugin.ParseVolumeID(source)
	t, err := s.tokens.tenantFor(volume)
	if err = cmp.Or(checkPage(q.GetMaxEntries(), after, wellFormed), err); err != nil {
		return nil, err
	}
	if source != "" && malformed != nil {
		return out, nil
	}
	all, err := t.snapshots(ctx, volume.UUID)
	all = slices.DeleteFunc(all, func(x api.Snapshot) bool {
		return t.snapshotID(&x) <= after || only != "" && t.snapshotID(&x) != only
	})
	slices.SortFunc(all, func(a, b api.Snapshot) int {
		return cmp.Or(cmp.Compare(a.VolumeUUID, b.VolumeUUID), cmp.Compare(a.ID, b.ID))
	})
	if n := int(q.GetMaxEntries()); n > 0 && len(all) > n {
		all, out.NextToken = all[:n], t.snapshotID(&all[n-1])
	}
	for i := range all {
		out.Entries = append(out.Entries, &csi.ListSnapshotsResponse_Entry{Snapshot: t.describeSnapshot(&all[i])})
	}
	return out, err
}

// snapshots returns the snapshots of one volume, which need not exist, or of all if volume is empty.
func (t *tenant) snapshots(ctx context.Context, volume string) ([]api.Snapshot, error) {
	l, err := list(ctx, t, api.RouteListSnapshots.With(api.SnapshotQuery{Volume: volume}))
	if isNotFound(err) {
		return nil, nil
	}
	return l.Items, err
}
