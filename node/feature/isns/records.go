package isns

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/isns"
	"github.com/blockhouse-san/blockhouse/isns/wire"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/scratch"
)

// These are keys in the cluster's settings. Their values are, in this order, Config, isns.Last,
// isns.Entity, isns.Domain and isns.Set, encoded as JSON.
const (
	ConfigSetting = "isns"
	keyLast       = "isns.last"
	// keyEntity is followed by a hash of the identifier, which may be too long for a key.
	keyEntity    = "isns.entity."
	DomainPrefix = "isns.domain." // followed by the domain's ID
	SetPrefix    = "isns.set."
)

// quota limits what the name service keeps in the cluster state. SourceBytes admits the largest
// entity that isns accepts, and ReservedBytes the registration of an ordinary host.
var quota = isns.Quota{SourceEntities: 128, SourceBytes: 1 << 20, EntityBytes: 4 << 20, ReservedBytes: 4 << 10,
	DomainBytes: 4 << 20}

// period is how long a registration lasts, in seconds, unless the client refreshes it.
const period = 600

func entityKey(id string) string {
	return keyEntity + fmt.Sprintf("%x", sha256.Sum256([]byte(strings.ToLower(id))))[:32]
}

// database returns the iSNS database. It rebuilds the database when the cluster state has changed.
func (s *server) database() *isns.DB {
	at := s.changed()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.db != nil && s.mu.at == at {
		return s.mu.db
	}
	var c Config
	var values *settings.State
	var nodes []members.Record
	var st *storage.State
	var name string
	s.Cluster().Read(func(v machines.View) {
		c, values, nodes, st = configOf(v), v.Settings.State(), v.Members.State().List(), v.Storage.Shared()
		name, _, _, _ = v.Members.Cluster()
	})
	db := isns.New(isns.Rules{Period: period, MinESI: 10, Control: c.control, Allows: allows(st), Quota: quota,
		Reserved: slices.Collect(maps.Keys(st.Targets))})
	for _, k := range values.Keys() {
		if err := load(db, k, values.Values[k].Value); err != nil {
			s.Log.Warn("skipping an unreadable iSNS record", zap.String("key", k), zap.Error(err))
		}
	}
	e := ownEntity(name, nodes, st)
	db.Entities[strings.ToLower(e.ID())] = e
	s.mu.db, s.mu.at = db.Prepare(), at
	return db
}

// load adds one stored record to db.
func load(db *isns.DB, key, value string) error {
	switch {
	case key == keyLast:
		return json.Unmarshal([]byte(value), &db.Last)
	case strings.HasPrefix(key, keyEntity):
		var e isns.Entity
		if err := json.Unmarshal([]byte(value), &e); err != nil {
			return err
		}
		db.Entities[strings.ToLower(e.ID())] = &e
	case strings.HasPrefix(key, DomainPrefix):
		var d isns.Domain
		if err := json.Unmarshal([]byte(value), &d); err != nil {
			return err
		}
		db.Domains[d.ID] = &d
	case strings.HasPrefix(key, SetPrefix):
		var x isns.Set
		if err := json.Unmarshal([]byte(value), &x); err != nil {
			return err
		}
		db.Sets[x.ID] = &x
	}
	return nil
}

// control reports whether the iSCSI node with this name and address is an iSNS control node.
func (c Config) control(name string, from netip.Addr) bool {
	return slices.ContainsFunc(c.Control, func(x api.ISNSControl) bool {
		p, err := netip.ParsePrefix(x.From)
		return err == nil && name == x.Name && p.Contains(from)
	})
}

// allows returns a function that reports whether an initiator may log in to a target. Attached
// disks need no special case, because their access lists admit only the attached hosts.
func allows(st *storage.State) func(target, initiator string, from netip.Addr) bool {
	return func(target, initiator string, from netip.Addr) bool {
		t := st.Targets[target]
		return t != nil && t.ACL.Allows(initiator, from)
	}
}

// ownEntity returns the cluster as an iSNS entity, with its targets and the portals of its nodes.
func ownEntity(cluster string, nodes []members.Record, st *storage.State) *isns.Entity {
	e := &isns.Entity{Object: isns.Object{wire.Str(wire.EntityID, "isns:"+cluster),
		wire.Num(wire.EntityProtocol, wire.ProtocolISCSI),
		wire.Num(wire.EntityIndex, objectIndex("", nil))}}
	of := map[string]members.Record{} // by portal
	taken := map[uint32]bool{}
	for _, r := range nodes {
		if !r.Roles.Storage || !r.Active() {
			continue
		}
		for _, a := range r.LoginAddresses() {
			ap, err := netip.ParseAddrPort(a)
			if _, twice := of[a]; err != nil || twice {
				continue
			}
			of[a] = r
			e.Portals = append(e.Portals, isns.Part{Object: isns.Object{wire.Addr(wire.PortalIP, ap.Addr()),
				wire.Num(wire.PortalPort, uint32(ap.Port())),
				wire.Str(wire.PortalName, r.Name), wire.Num(wire.PortalIndex, objectIndex(a, taken))}})
		}
	}
	for _, iqn := range slices.Sorted(maps.Keys(st.Targets)) {
		t := st.Targets[iqn]
		if _, isScratch := scratch.OfTarget(st, t); isScratch || t.Offline {
			continue
		}
		o := isns.Object{wire.Str(wire.NodeName, t.IQN), wire.Num(wire.NodeType, wire.TypeTarget)}
		if t.Alias != "" {
			o = append(o, wire.Str(wire.NodeAlias, t.Alias))
		}
		auth := "None"
		if len(t.Auth.Incoming) > 0 {
			auth = "CHAP"
		}
		e.Nodes = append(e.Nodes, isns.Part{Object: append(o, wire.Num(wire.NodeIndex, objectIndex(t.IQN, taken)),
			wire.Str(wire.NodeAuth, auth))})
	}

	// A target is reachable through the nodes that have a replica of one of its volumes.
	e.Reach = func(node, portal isns.Object) (uint32, bool) {
		r, ok := of[netip.AddrPortFrom(portal.Get(wire.PortalIP).Addr(), uint16(portal.Get(wire.PortalPort).Num())).String()]
		t := st.Targets[node.Get(wire.NodeName).Str()]
		if !ok || t == nil {
			return 0, false
		}
		return uint32(r.Index), st.ReachedAt(t, r.Name)
	}
	return e
}

// objectIndex returns the iSNS index of one of the cluster's own objects. The index is derived from
// the name, so it is stable, and it is above the range that is assigned to clients.
func objectIndex(name string, taken map[uint32]bool) uint32 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(name))
	n := h.Sum32()&(1<<30-1) | 1<<30
	for ; taken[n]; n++ {
	}
	if taken != nil {
		taken[n] = true
	}
	return n
}

// commit commits the differences between old and db to the cluster state.
func (s *server) commit(ctx context.Context, old, db *isns.DB) error {
	type write struct {
		key   string
		value any // nil deletes the record
	}
	var writes []write
	if old.Last != db.Last {
		writes = append(writes, write{keyLast, db.Last})
	}
	for id, e := range db.Entities {
		if old.Entities[id] != e {
			writes = append(writes, write{entityKey(id), e})
		}
	}
	for id := range old.Entities {
		if db.Entities[id] == nil {
			writes = append(writes, write{entityKey(id), nil})
		}
	}
	for id, d := range db.Domains {
		if old.Domains[id] != d {
			writes = append(writes, write{DomainPrefix + strconv.Itoa(int(id)), d})
		}
	}
	for id := range old.Domains {
		if db.Domains[id] == nil {
			writes = append(writes, write{DomainPrefix + strconv.Itoa(int(id)), nil})
		}
	}
	for id, x := range db.Sets {
		if old.Sets[id] != x {
			writes = append(writes, write{SetPrefix + strconv.Itoa(int(id)), x})
		}
	}
	for id := range old.Sets {
		if db.Sets[id] == nil {
			writes = append(writes, write{SetPrefix + strconv.Itoa(int(id)), nil})
		}
	}

	versions := map[string]uint64{}
	s.Cluster().Read(func(v machines.View) {
		for _, w := range writes {
			x, _ := v.Settings.Get(w.key)
			versions[w.key] = x.Version
		}
	})
	for _, w := range writes {
		var c fsm.Command = settings.Delete{Key: w.key, Version: versions[w.key]}
		if w.value != nil {
			b, err := json.Marshal(w.value)
			if err != nil {
				return err
			}
			c = settings.Set{Key: w.key, Value: string(b), Version: versions[w.key]}
		} else if versions[w.key] == 0 {
			continue
		}
		res, err := s.Apply(ctx, c)
		if err == nil {
			err = res.Err
		}
		if err != nil {
			return err
		}
	}
	return nil
}
