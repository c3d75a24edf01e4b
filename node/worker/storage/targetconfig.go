package storage

import (
	"fmt"
	"net/netip"

	"github.com/blockhouse-san/blockhouse/block"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target"
)

// builtTarget is a target's configuration together with the inputs that it was built from.
type builtTarget struct {
	conf     target.Target
	number   uint64 // changes whenever conf changes
	rec      *fsmstorage.Target
	sizes    []int64            // of the devices, which can grow
	volumes  map[string]*volume // of its LUNs, including nil entries
	accounts map[string]*fsmstorage.Account
}

// current reports whether x is still what show would build in this round.
func (x *builtTarget) current(w *worker, want *desired, t *fsmstorage.Target, r *round) bool {
	if r.all || x.rec != t {
		return false
	}
	for id, was := range x.volumes {
		if was == nil && w.vols[id] != nil || was != nil && (was.dropped || r.in(was)) {
			return false
		}
	}
	for name, was := range x.accounts {
		if want.storage.Accounts[name] != was {
			return false
		}
	}
	return true
}

// buildTarget builds the configuration of a target. old is the previous one. Every node that has a replica
// of a volume or could serve it exports the volume, and the volume's gate determines how that
// node's ports respond. Other nodes export the target without that volume, and respond to its
// commands with NOT READY.
func (w *worker) buildTarget(want *desired, t *fsmstorage.Target, gate string, old *builtTarget) (*builtTarget, error) {
	x := &builtTarget{rec: t, volumes: make(map[string]*volume, len(t.LUNs)), accounts: map[string]*fsmstorage.Account{}}
	x.conf = target.Target{IQN: t.IQN, Alias: aliasOf(t), TPGT: uint16(want.index), RelPort: uint16(want.index), Portals: w.ports,
		// Logins require a valid node lease. Only existing sessions continue during the orphan
		// time.
		Offline: gate != "serving" || t.Offline,
		ACL:     target.ACL{Open: t.ACL.Open, Names: t.ACL.Initiators, Accounts: t.ACL.Accounts}}
	if v := want.storage.Volumes[t.Disk]; v != nil && v.Disk != nil {
		for _, h := range v.Disk.Hosts { // the target's record changes whenever these hosts do
			if h.ReadOnly {
				x.conf.ACL.ReadOnly = append(x.conf.ACL.ReadOnly, h.Initiator)
			}
		}
	}
	for _, n := range t.ACL.CIDRs {
		p, err := netip.ParsePrefix(n)
		if err != nil {
			return nil, fmt.Errorf("access list of %s: %w", t.IQN, err)
		}
		x.conf.ACL.Nets = append(x.conf.ACL.Nets, p)
	}
	if err := applyParams(&x.conf, t.Params); err != nil {
		return nil, fmt.Errorf("target %s: %w", t.IQN, err)
	}
	if t.ACL.Open || t.ACL.Closed { // without entries, Open decides
		x.conf.ACL.Names, x.conf.ACL.Nets = nil, nil
	}

	for _, n := range t.Numbers() {
		l := t.LUNs[n]
		v, rec := w.vols[l.Volume], want.storage.Volumes[l.Volume]
		x.volumes[l.Volume] = v
		if v == nil || rec == nil || rec.State == fsmstorage.Creating {
			x.conf.Elsewhere = append(x.conf.Elsewhere, scsi.LUN(n))
			continue
		}
		dev := v.dev()
		if dev == nil {
			dev = v.placeholderFor(rec)
		}
		id, err := identity(rec)
		if err != nil {
			return nil, err
		}
		x.conf.LUNs = append(x.conf.LUNs, target.LUN{Number: scsi.LUN(n), Volume: l.Volume, Generation: l.Generation,
			Device: dev, Placeholder: v.dev() == nil, Gate: v.gate, Groups: groupsOf(want, rec), Serving: v.servingNotice(rec),
			Reservations: w.reservationsOf(l.Volume, v.gate), Identity: id, Limits: target.Limits(rec.Limits), Loss: &v.loss.hosts,
			ReadOnly: l.ReadOnly, Removable: l.Removable, NoCache: l.NoCache || rec.WriteThrough || w.syncsWrites(rec)})
		x.sizes = append(x.sizes, dev.Info().Size)
	}

	for _, name := range append(t.Auth.Incoming[:len(t.Auth.Incoming):len(t.Auth.Incoming)], t.Auth.Outgoing) {
		if name != "" {
			x.accounts[name] = want.storage.Accounts[name]
		}
	}
	var err error
	if x.conf.Auth, err = w.accounts.auth(want, t.IQN, t.Auth); err != nil {
		// A target that requires authentication goes offline if its secrets are unavailable. It
		// must never be served without authentication.
		x.conf.Offline = true
	}
	w.names.number(x, old)
	return x, nil
}

// placeholderFor returns the device that is exported while the replica is not open, so that hosts do
// not take the LUN for deleted. It reports a write cache, because hosts may read that setting only once.
func (v *volume) placeholderFor(rec *fsmstorage.Volume) block.Device {
	c := &rec.Config
	v.placeholder.info.Store(&block.Info{Size: c.Size, BlockSize: c.BlockSize, PhysBlock: max(c.BlockSize, 4096),
		Caps: block.Caps{WriteCache: true, Thin: rec.Store == "", ReadOnly: rec.IsView()}})
	return &v.placeholder
}
