package images

import (
	"cmp"
	"context"
	"encoding/json"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

func (m *images) beginImport(ctx context.Context, who api.Principal, q api.ImportCreate) (api.Volume, error) {
	return m.loader.BeginLoad(ctx, who, q.Volume, storage.LoadImport, q.File)
}

// importedVolume returns the volume of the import in the path, which may have finished. Only the
// principal that began an unfinished import and administrators may use the import.
func (m *images) importedVolume(ctx context.Context, who api.Principal, id string) (*storage.Volume, error) {
	v, err := m.lookUp(ctx, func(s *storage.State) (*storage.Volume, error) {
		v := s.Volumes[id]
		if v == nil || v.Loading != nil && v.Loading.Kind != storage.LoadImport {
			return nil, api.Errorf(api.CodeNotFound, "clusteradm task list",
				"import %q not found: its volume may have been deleted", id)
		}
		return v, nil
	})
	if err == nil && v.Loading != nil && v.Loading.By != "" && v.Loading.By != who.String() {
		err = who.Require(api.RoleAdmin, "change an import that "+v.Loading.By+" has begun")
	}
	return v, err
}

func (m *images) writeData(ctx context.Context, who api.Principal, req api.ImportWrite, x *exchange) ([]byte, error) {
	data := x.body
	v, err := m.importedVolume(ctx, who, req.ID)
	if err != nil {
		return nil, err
	}
	if err := v.CheckFilling(); err != nil && v.State != storage.Creating { // this node may be behind the leader
		return nil, err
	}
	q := snapdata.LoadWrite{Volume: v.Config.UUID, Off: req.Offset, Len: int64(len(data)), Data: data}
	if err := checkByteCount("offset", q.Off, v.Config.BlockSize, v.Config.Size); err != nil {
		return nil, err
	}
	if len(data)%v.Config.BlockSize != 0 || q.Len > v.Config.Size-q.Off {
		return nil, api.Errorf(api.CodeUsage, "", "invalid body of %d bytes: must be a multiple of %d, and end within the volume",
			len(data), v.Config.BlockSize)
	}
	if _, err := m.worker.WriteLoad(ctx, q); err != nil {
		return nil, workerError("import", v.Name, err)
	}
	return json.Marshal(m.done(""))
}

func (m *images) finishImport(ctx context.Context, who api.Principal, req api.ByID) (api.Volume, error) {
	v, err := m.importedVolume(ctx, who, req.ID)
	if err == nil {
		err = m.loader.FinishLoad(ctx, v.Config.UUID)
	}
	if err == nil {
		v, err = m.importedVolume(ctx, who, req.ID)
	}
	if err != nil {
		return api.Volume{}, err
	}
	return status.VolumesOf(m.View(ctx), who, v)[0], nil
}

// abortImport returns when the volume's name is free for another attempt.
func (m *images) abortImport(ctx context.Context, who api.Principal, req api.ByID) (api.Done, error) {
	v, err := m.importedVolume(ctx, who, req.ID)
	if err == nil {
		err = m.loader.AbortLoad(ctx, v.Config.UUID)
	}
	if err != nil {
		return api.Done{}, err
	}
	for {
		_, _, next := m.Cluster().Changed()
		if m.Storage().Volumes[v.Config.UUID] == nil {
			return m.done("the incomplete volume " + v.Name + " was erased"), nil
		}
		select {
		case <-next:
		case <-ctx.Done():
			return api.Done{}, api.Errorf(api.CodeTimeout, advice.Run("volume show %s", v.Name),
				"volume %s is erased when its primary %s confirms that all I/O has stopped", v.Name, v.Config.Primary)
		}
	}
}

func importTasks(p status.View) (out []api.Task) {
	for _, v := range p.Storage.Volumes {
		if v.UnfinishedLoad() != storage.LoadImport || v.State == storage.Removing {
			continue
		}
		t := api.Task{ID: "import/" + v.Name, Kind: api.TaskImport, State: api.TaskRunning, Object: "volume", Name: v.Name,
			Node: v.Config.Primary, What: "import " + cmp.Or(v.Loading.Source, "an image") + " into volume " + v.Name,
			Why: volumes.LoadObstacle(v.Loading, p.Now), Done: v.Loading.Position, Size: v.Config.Size, Began: v.Loading.Began,
			Command: advice.Run("volume show %s", v.Name), Stop: advice.Run("volume delete %s", v.Name)}
		if p.Stale {
			t.State = api.TaskUnknown
		} else if t.Why != "" {
			t.State = api.TaskWaiting
		}
		out = append(out, t)
	}
	return out
}
