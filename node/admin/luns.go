package admin

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/status"
	"github.com/blockhouse-san/blockhouse/node/web"
)

func (m *Admin) lunCreate(r *http.Request) (any, error) {
	q, err := web.Decode[api.LUNCreate](r)
	if err != nil {
		return nil, err
	}
	iqn, err := m.TargetIQN(q.Target)
	if err != nil {
		return nil, err
	}
	if q.RequestID == "" {
		q.RequestID = uuid.NewString()
	}
	var lv string
	if err := m.probeStore(r, newStore{q.Volume, &q.Store, &q.Node, &q.Size, q.BlockSize, &q.Integrity, &lv}); err != nil {
		return nil, err
	}
	if q.Size > 0 {
		nv, err := m.newVolume(r.Context(), q.Volume, q.Size, q.BlockSize, q.Replicas, q.Node, q.Store)
		if err != nil {
			return nil, err
		}
		nv.Store, nv.Integrity, nv.LV = q.Store, q.Integrity, lv
		res, err := m.Apply(r.Context(), storage.LunCreateVolume{Request: q.RequestID, Volume: nv, Target: iqn, Number: q.LUN, ReadOnly: q.ReadOnly})
		if q.IfNotExists && errors.Is(err, fsm.ErrExists) {
			v, err := m.existingVolume(r.Context(), q.Volume, nv)
			if err != nil {
				return nil, err
			}
			for _, l := range v.LUNs {
				if n, ok := strings.CutPrefix(l, iqn+"/"); ok {
					num, err := strconv.Atoi(n)
					if err != nil {
						return nil, err
					}
					return status.LUN(m.Picture(r.Context()), iqn, num)
				}
			}
			return nil, api.Errorf(api.CodeConflict, "clusteradm lun create "+q.Volume+" --target "+iqn, "volume %s exists, without a LUN under %s", q.Volume, iqn)
		}
		mp, err := web.Value[storage.Mapped](res, err)
		if err != nil {
			return nil, err
		}
		if err := m.waitVolume(r.Context(), mp.Volume.Config.UUID); err != nil {
			return nil, err
		}
		p := m.Picture(r.Context())
		l, err := status.LUN(p, iqn, mp.LUN.Number)
		if err != nil {
			return nil, err
		}
		made, _ := status.Volume(p, mp.Volume.Config.UUID)
		l.Warning = warnings(m.thinWarning(&made, 0), cacheWarning(&made), voteWarning(VotersIn(p), q.Replicas))
		return l, nil
	}
	id, err := m.volumeID(q.Volume)
	if err != nil {
		return nil, err
	}
	if err := m.refuseLUNOfService(id); err != nil {
		return nil, err
	}
	res, err := m.Apply(r.Context(), storage.LunCreate{Request: q.RequestID, Target: iqn, Number: q.LUN, Volume: id, ReadOnly: q.ReadOnly})
	l, err := web.Value[storage.LUN](res, err)
	if err != nil {
		return nil, err
	}
	m.Settle(r.Context(), res.Index)
	return status.LUN(m.Picture(r.Context()), iqn, l.Number)
}

// refuseLUNOfService returns an error if a service needs a volume for itself. The service could
// not attach the volume while a LUN exports it to other hosts.
func (m *Admin) refuseLUNOfService(id string) (err error) {
	m.Cluster().Read(func(v machines.View) {
		x, _ := v.Storage.Volume(id)
		st := v.Services.State()
		user := st.UserOf(id, x.Name)
		if user != "" && !st.Services[user].Shares(id, x.Name) && (x.Disk == nil || !x.Disk.GFS2) {
			err = api.Errorf(api.CodeRefused, "clusteradm service show "+user,
				"create a LUN for volume %s: service %s needs that volume for itself", x.Name, user)
		}
	})
	return err
}

func (m *Admin) lunDelete(r *http.Request) (any, error) {
	iqn, err := m.TargetIQN(r.PathValue("iqn"))
	if err != nil {
		return nil, err
	}
	n, err := strconv.Atoi(r.PathValue("n"))
	if err != nil {
		return nil, api.Errorf(api.CodeUsage, "", "%q is no LUN number", r.PathValue("n"))
	}
	res, err := m.Apply(r.Context(), storage.LunDelete{Target: iqn, Number: n})
	m.Settle(r.Context(), res.Index)
	return web.Done(res, err, fmt.Sprintf("LUN %d of %s is deleted; its volume stays", n, iqn))
}

func (m *Admin) lunSet(r *http.Request) (any, error) {
	q, err := web.Decode[api.LUNSet](r)
	if err != nil {
		return nil, err
	}
	iqn, err := m.TargetIQN(r.PathValue("iqn"))
	if err != nil {
		return nil, err
	}
	n, err := strconv.Atoi(r.PathValue("n"))
	if err != nil {
		return nil, api.Errorf(api.CodeUsage, "", "%q is no LUN number", r.PathValue("n"))
	}
	res, err := m.Apply(r.Context(), storage.LunSet{Target: iqn, Number: n, ReadOnly: q.ReadOnly, Removable: q.Removable, NoCache: q.NoCache})
	if err != nil {
		return nil, err
	}
	m.Settle(r.Context(), res.Index)
	return status.LUN(m.Picture(r.Context()), iqn, n)
}
