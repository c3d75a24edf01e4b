package site

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strconv"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/scratch"
)

// addAccounts adds the CHAP accounts, except those that the attachment of a disk has created.
func (p *planner) addAccounts() {
	ofDisks := map[string]bool{}
	for _, v := range p.lost.storage.Volumes {
		if v.Disk != nil {
			for _, h := range v.Disk.Hosts {
				ofDisks[h.Account] = true
			}
		}
	}
	for _, a := range p.lost.storage.ListAccounts() {
		if ofDisks[a.Name] {
			continue
		}
		x := newItem(kindAccount, a.Name)
		x.Digest = digestOf(a.Sealed)
		secret := p.open(&x, a.Name, a.Sealed)
		if other := p.here.storage.Accounts[a.Name]; other != nil {
			p.checkExisting(&x, other.Request)
		}
		p.add(x, action{Account: &accountAction{secret}})
	}
	if auth := p.lost.storage.Discovery; len(accountKeys(auth)) > 0 {
		p.add(newItem("discovery", "accounts", accountKeys(auth)...), action{Discovery: &discoveryAction{auth}})
	}
}

func accountKeys(auth storage.Auth) (keys []string) {
	for _, name := range append(slices.Clone(auth.Incoming), auth.Outgoing) {
		if name != "" {
			keys = append(keys, keyOf(kindAccount, name))
		}
	}
	return keys
}

// accountAction creates a CHAP account.
type accountAction struct {
	Secret []byte `json:"secret"`
}

func (a *accountAction) perform(ctx context.Context, r *run, x *item) error {
	_, err := call(ctx, r, api.RouteCreateAccount, api.AccountCreate{Name: x.Name, Secret: string(a.Secret), RequestID: r.requestID(x)})
	return err
}

// discoveryAction binds accounts to discovery.
type discoveryAction struct{ storage.Auth }

func (a *discoveryAction) perform(ctx context.Context, r *run, _ *item) error {
	return r.bind(ctx, "", a.Auth, r.Storage().Discovery)
}

// bind adds the bindings of want that are missing from have. An empty IQN stands for discovery.
func (r *run) bind(ctx context.Context, iqn string, want, have storage.Auth) error {
	for _, name := range want.Incoming {
		if slices.Contains(have.Incoming, name) {
			continue
		}
		if err := r.apply(ctx, storage.AccountBind{Target: iqn, Name: name}); err != nil {
			return err
		}
	}
	if want.Outgoing == "" || want.Outgoing == have.Outgoing {
		return nil
	}
	return r.apply(ctx, storage.AccountBind{Target: iqn, Name: want.Outgoing, Outgoing: true})
}

// addTargets adds the targets and their LUNs, except those of attached disks and of scratch volumes.
func (p *planner) addTargets() {
	for _, t := range p.lost.storage.ListTargets() {
		if _, isScratch := scratch.OfTarget(p.lost.storage, &t); isScratch || t.Disk != "" {
			continue
		}
		x := newItem(kindTarget, t.IQN, accountKeys(t.Auth)...)
		x.Digest = p.targetDigest(&t)
		other := p.here.storage.Targets[t.IQN]
		if other != nil {
			p.checkExisting(&x, other.Request)
		}
		a := targetAction{t}
		a.LUNs = nil
		p.add(x, action{Target: &a})
		access := newOutwardItem("access-list", t.IQN, x.key())
		for number, l := range sorted(t.LUNs) {
			volume := p.volumeKey(l.Volume)
			lun := newItem("lun", fmt.Sprintf("%s/%d", t.IQN, number), volume, x.key())
			lun.note(volume)
			p.add(lun, action{LUN: &lunAction{*l, volume}})
			if other != nil && other.LUNs[number] != nil && p.states[lun.key()] == api.SiteFailed { // it may have the data of a drill
				access.Needs = append(access.Needs, lun.key())
			}
		}
		if t.ACL.Closed && !t.ACL.Open {
			access.note("the saved list is closed, so no initiator may log in")
		}
		if hasEntries(t.ACL) {
			p.add(access, action{Access: &accessAction{ACL: t.ACL, CHAP: len(t.Auth.Incoming) > 0}})
		}
	}
}

// targetDigest returns the digest of the accounts of a lost target, and of what it exports.
func (p *planner) targetDigest(t *storage.Target) string {
	parts := []any{t.Auth, t.Offline}
	for number, l := range sorted(t.LUNs) {
		parts = append(parts, number, p.volumeKey(l.Volume), l.ReadOnly)
	}
	return digestOf(parts...)
}

func hasEntries(a storage.ACL) bool { return a.Open || len(a.Initiators)+len(a.CIDRs) > 0 }

// targetAction creates a target without its LUNs and its access list, so the target refuses all logins.
type targetAction struct{ storage.Target }

func (a *targetAction) perform(ctx context.Context, r *run, x *item) error {
	create := storage.TargetCreate{Request: r.requestID(x), IQN: a.IQN, TID: a.TID, Alias: a.Alias}
	for _, other := range r.Storage().Targets {
		if other.TID == a.TID && other.IQN != a.IQN {
			create.TID = 0
			x.note(fmt.Sprintf("it has a new number, because another target has the number %d", a.TID))
		}
	}
	if err := r.apply(ctx, create); err != nil {
		return err
	}
	var have storage.Auth
	if t := r.Storage().Targets[a.IQN]; t != nil {
		have = t.Auth
	}
	if err := r.bind(ctx, a.IQN, a.Auth, have); err != nil {
		return err
	}
	return r.apply(ctx, storage.TargetSet{Target: a.IQN, Params: a.Params, Offline: &a.Offline})
}

// accessAction lets the hosts log in to a target. It needs the confirmation, because a host that reached both
// sites would take their LUNs for two paths to one disk (SAFETY §13.1).
type accessAction struct {
	ACL storage.ACL `json:"acl"`
	// CHAP is set if the target required a secret.
	CHAP bool `json:"chap,omitempty"`
}

func (a *accessAction) perform(ctx context.Context, r *run, x *item) error {
	replaces := false
	switch t := r.Storage().Targets[x.Name]; {
	case t == nil: // the command reports that
	case a.CHAP && len(t.Auth.Incoming) == 0: // SAFETY §13.4
		return api.Errorf(api.CodeRefused, advice.Run("account bind NAME %s", x.Name)+", and "+repeatCommand,
			"target %s has lost its accounts since its recovery, and would accept logins without CHAP", x.Name)
	default:
		replaces = hasEntries(t.ACL) && digestOf(t.ACL) != digestOf(a.ACL)
	}
	err := r.logins.ReplaceACL(ctx, x.Name, a.ACL, confirmCommand+", after you have logged those hosts out or removed them from the ACL")
	if err == nil && replaces {
		x.note("it replaces the entries that were added since the recovery")
	}
	return err
}

// lunAction creates a LUN.
type lunAction struct {
	storage.LUN
	VolumeKey string `json:"volume_key"`
}

func (a *lunAction) perform(ctx context.Context, r *run, x *item) error {
	_, err := call(ctx, r, api.RouteCreateLUN, api.LUNCreate{Target: a.Target, Volume: r.volume(a.VolumeKey), LUN: a.Number,
		ReadOnly: a.ReadOnly, Shared: a.Shared, RequestID: r.requestID(x), IfNotExists: true})
	if err == nil && (a.Removable || a.NoCache) {
		_, err = call(ctx, r, api.RouteSetLUN, api.OfLUN[api.LUNSet]{IQN: a.Target, Number: strconv.Itoa(a.Number),
			Body: api.LUNSet{Removable: &a.Removable, NoCache: &a.NoCache}})
	}
	return err
}

// addDisks adds the disks that hosts outside the cluster have attached. The services and filesystems of the
// nodes attach their own disks again, and so does a tenant for its hosts.
func (p *planner) addDisks() {
	for _, v := range p.lost.storage.ListVolumes() {
		if v.Disk == nil || !isLive(&v) {
			continue
		}
		volume := keyOf(kindVolume, v.Name)
		for _, h := range v.Disk.Hosts {
			x := newOutwardItem("disk", v.Name+"/"+h.Name, volume)
			account, host := p.lost.storage.Accounts[h.Account], p.lost.storage.Hosts[h.Name]
			switch {
			case h.Member && (p.lost.services.UserOf(v.Name, v.Config.UUID) != "" || p.isFilesystem(&v)):
			case h.Member && v.Disk.GFS2:
				p.leaveOut(x.Kind, x.Name, "the lock table of its GFS2 filesystem names the lost cluster", "clusteradm fs adopt --help")
			case h.Member || h.Process != "" || account == nil || !v.Disk.Shared && len(v.Disk.Hosts) > 1:
				p.leaveOut(x.Kind, x.Name, "the host must attach the disk again", advice.Run("disk attach %s", v.Name))
			case host != nil && host.Tenant != "":
				p.leaveOut(x.Kind, x.Name, "tenant "+host.Tenant+" must attach the disk again", "")
			default:
				secret := p.open(&x, account.Name, account.Sealed)
				p.add(x, action{Disk: &diskAction{VolumeKey: volume, Secret: secret, Attach: storage.DiskAttach{
					Target: v.Disk.Target, Host: h.Name, Initiator: h.Initiator, Account: h.Account, ReadOnly: h.ReadOnly,
					Shared: v.Disk.Shared, GFS2: v.Disk.GFS2, MaxHosts: v.Disk.MaxHosts, By: storage.DiskCaller{Kind: storage.ByOperator}}}})
			}
		}
	}
}

// diskAction attaches a disk to a host, with the target's name and the secret that the host knows.
type diskAction struct {
	Attach    storage.DiskAttach `json:"attach"`
	VolumeKey string             `json:"volume_key"`
	Secret    []byte             `json:"secret"`
}

func (a *diskAction) perform(ctx context.Context, r *run, _ *item) error {
	key, err := r.Keys.ClusterKey(ctx)
	if err != nil {
		return err
	}
	c := a.Attach
	c.Volume, c.Key = r.volume(a.VolumeKey), key.ID()
	c.Sealed, err = key.Seal(c.Account, a.Secret, rand.Reader)
	if err != nil {
		return err
	}
	return r.apply(ctx, c)
}

func (p *planner) addAddresses() {
	for ip, a := range sorted(p.lost.storage.Addresses) {
		text := ip
		if a.Bits != 0 {
			text = fmt.Sprintf("%s/%d", ip, a.Bits)
		}
		for _, iqn := range a.Targets {
			p.add(newOutwardItem("address", ip+"@"+iqn, keyOf(kindTarget, iqn)),
				action{Address: &addressAction{iqn, text, p.lost.storage.AddressesOf(iqn)}})
		}
	}
}

// addressAction gives a target a floating address.
type addressAction struct {
	Target  string `json:"target"`
	Address string `json:"address"`
	// Saved has all floating addresses that the target had in the lost cluster, without prefix lengths.
	Saved []string `json:"saved,omitempty"`
}

// replacements returns the floating addresses that a user has given to the target since its recovery.
func (a *addressAction) replacements(s *storage.State) []string {
	return slices.DeleteFunc(s.AddressesOf(a.Target), func(ip string) bool { return slices.Contains(a.Saved, ip) })
}

func (a *addressAction) perform(ctx context.Context, r *run, x *item) error {
	// A target that the user has deleted since the recovery must not be created again.
	if r.Storage().Targets[a.Target] == nil {
		return api.Errorf(api.CodeNotFound, "clusteradm target list", "target %q not found", a.Target)
	}
	if others := a.replacements(r.Storage()); len(others) > 0 {
		x.note("the target keeps the address " + abridge(others) + " instead")
		return nil
	}
	t, err := call(ctx, r, api.RouteCreateTarget, api.TargetCreate{Name: a.Target, IfNotExists: true, Address: a.Address})
	x.note(t.Warning)
	return err
}
