package site

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"reflect"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// addShares makes every share wait for all users and groups, because the files name their owners by ID.
func (p *planner) addShares() {
	s := p.lost.services.Sharing
	var needs []string
	if len(s.Users)+len(s.Groups)+len(s.Shares) > 0 {
		x := newItem(kindShareUsers, "all")
		x.note(fmt.Sprintf("users: %d, groups: %d, with their IDs and passwords", len(s.Users), len(s.Groups)))
		a := shareUsersAction{Users: s.Users, Groups: s.Groups, Hashes: map[string][]byte{}, LastID: s.LastIDAfterLoss()}
		for user, sealed := range sorted(s.Passwords) {
			a.Hashes[user] = p.open(&x, service.PasswordOwner(user), sealed.Data)
		}
		x.Digest = digestOf(s.Users, s.Groups, s.Passwords)
		p.add(x, action{ShareUsers: &a})
		for user := range sorted(p.here.services.Sharing.Users) {
			if _, saved := s.Users[user]; !saved && !p.InUse {
				p.Warnings = append(p.Warnings, "share user "+user+" is not in the saved configuration, but can log in to this cluster")
			}
		}
		needs = []string{x.key()}
	}
	for name, share := range sorted(s.Shares) {
		p.add(newItem("share", name, append([]string{keyOf(kindService, share.Service)}, needs...)...), action{Share: &shareAction{share}})
	}
}

// sharesOf returns the lost shares of a service.
func (p *planner) sharesOf(name string) (out []nasconf.Share) {
	for _, share := range sorted(p.lost.services.Sharing.Shares) {
		if share.Service == name {
			out = append(out, share)
		}
	}
	return out
}

// shareUsersAction creates all users and groups of the shares in one change. It also sets the passwords of the
// users that exist, because a drill may have left older ones.
type shareUsersAction struct {
	Users  map[string]nasconf.User  `json:"users,omitempty"`
	Groups map[string]nasconf.Group `json:"groups,omitempty"`
	// Hashes has the NT hash of each user with a password.
	Hashes map[string][]byte `json:"hashes,omitempty"`
	LastID uint32            `json:"last_id,omitempty"`
}

// missing returns the records of want that are not in have. It refuses to replace a record, because files
// may have its ID.
func missing[T any](kind string, want, have map[string]T) (map[string]*T, error) {
	out := map[string]*T{}
	for name, record := range sorted(want) {
		if other, exists := have[name]; !exists {
			out[name] = &record
		} else if !reflect.DeepEqual(other, record) {
			return nil, api.Errorf(api.CodeExists, "remove that "+kind+", and "+repeatCommand,
				"%s %s already exists with another ID or other settings", kind, name)
		}
	}
	return out, nil
}

func (a *shareUsersAction) perform(ctx context.Context, r *run, _ *item) error {
	var have service.Sharing
	r.Cluster().Read(func(v machines.View) { have = v.Services.State().Sharing })
	users, usersErr := missing("share user", a.Users, have.Users)
	groups, groupsErr := missing("share group", a.Groups, have.Groups)
	key, keyErr := r.Keys.ClusterKey(ctx)
	if err := cmp.Or(usersErr, groupsErr, keyErr); err != nil {
		return err
	}
	c := service.ShareChange{Version: have.Version, Users: users, Groups: groups, LastID: a.LastID,
		Passwords: map[string]*service.Sealed{}}
	for user, hash := range a.Hashes {
		data, err := key.Seal(service.PasswordOwner(user), hash, rand.Reader)
		if err != nil {
			return err
		}
		c.Passwords[user] = &service.Sealed{Key: key.ID(), Data: data}
	}
	return r.apply(ctx, c)
}

// shareAction creates a share.
type shareAction struct{ nasconf.Share }

func (a *shareAction) perform(ctx context.Context, r *run, x *item) error {
	var exports []api.ShareExport
	for _, e := range a.NFS {
		exports = append(exports, api.ShareExport(e))
	}
	var grants []api.ShareGrant
	for _, g := range a.Allow {
		grants = append(grants, api.ShareGrant(g))
	}
	networks, admins := append([]string{}, a.SMBNetworks...), append([]string{}, a.Admins...)
	s, err := call(ctx, r, api.RouteCreateShare, api.ShareCreate{Name: a.Name, Service: a.Service, Settings: api.ShareSettings{
		Comment: &a.Comment, NFS: &exports, SMB: &a.SMB, Guest: &a.Guest, Allow: &grants, Quota: &a.Quota,
		SMBNetworks: &networks, SMBEncrypt: &a.SMBEncrypt, Admins: &admins, ReuseFiles: true}})
	x.note(s.Warning)
	return err
}
