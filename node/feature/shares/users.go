package shares

import (
	"cmp"
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/existing"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

const minPassword, maxPassword = 8, 127 // characters

// chooseID returns the requested ID, or else one that neither the cluster nor the volume of a server
// has used. It records in c that the ID is used.
func chooseID(s service.Sharing, servers statuses, requested *uint32, c *service.ShareChange) uint32 {
	if requested != nil {
		if *requested < nasconf.GuestID { // a higher ID would leave too few to choose from
			c.LastID = *requested
		}
		return *requested
	}
	used := map[uint32]bool{nasconf.GuestID: true, nasconf.GuestID + 1: true}
	for _, u := range s.Users {
		used[u.UID] = true
	}
	for _, g := range s.Groups {
		used[g.GID] = true
	}
	for _, server := range servers {
		if o := server.Owners; o != nil {
			for _, id := range slices.AppendSeq(slices.Collect(maps.Keys(o.UIDs)), maps.Keys(o.GIDs)) {
				used[id] = true
			}
		}
	}
	for c.LastID = max(nasconf.FirstChosenID, s.LastID+1, lastIDOf(servers)+1); used[c.LastID]; {
		c.LastID++
	}
	return c.LastID
}

func (f *shares) listUsers(status.View) []api.ShareUser {
	st := f.state()
	servers := f.queryServers(st)
	return convert(nasconf.Sorted(st.Sharing.Users), func(u nasconf.User) api.ShareUser { return describeUser(st, u, servers) })
}

func describeUser(st *service.State, u nasconf.User, servers statuses) api.ShareUser {
	out := api.ShareUser{Name: u.Name, UID: u.UID, Groups: u.Groups, Quota: u.Quota}
	_, out.SMB = st.Sharing.Passwords[u.Name]
	for _, s := range servers {
		out.Used += s.Users[u.Name]
	}
	return out
}

func (f *shares) createUser(ctx context.Context, _ api.Principal, q api.ShareUserCreate,
	st *service.State) (api.ShareUser, error) {
	if old, exists := st.Sharing.Users[q.Name]; exists {
		return api.ShareUser{}, f.compareUser(ctx, st, old, q)
	}
	var c service.ShareChange
	u := nasconf.User{Name: q.Name, UID: chooseID(st.Sharing, f.queryServers(st), q.UID, &c)}
	return f.putUser(ctx, st, c, u, q.Settings)
}

// compareUser returns the error for a request that would create the user old again. The error says whether
// the given settings are identical, unless the stored password cannot be read.
func (f *shares) compareUser(ctx context.Context, st *service.State, old nasconf.User, q api.ShareUserCreate) error {
	exists := api.Errorf(api.CodeExists, "clusteradm share user edit --help", "share user %s already exists", q.Name)
	var d existing.Differences
	d.Compare("UID", old.UID, cmp.Or(q.UID, &old.UID))
	d.Compare("quota", old.Quota, cmp.Or(q.Settings.Quota, &old.Quota))
	d.CompareSets("groups", old.Groups, *cmp.Or(q.Settings.Groups, &old.Groups))
	password := q.Settings.Password
	switch sealed, hasPassword := st.Sharing.Passwords[old.Name]; {
	case password == nil || len(d) > 0:
	case !hasPassword || *password == "":
		d.Compare("password", hasPassword, *password != "")
	default:
		key, err := f.Keys.SealingKey(ctx, sealed.Key)
		if err != nil {
			return exists
		}
		hash, err := key.Open(service.PasswordOwner(old.Name), sealed.Data)
		if err != nil {
			return exists
		}
		d.Compare("password", hash, []byte(nasconf.NTHash(*password)))
	}
	return d.Explain(exists)
}

func (f *shares) editUser(ctx context.Context, _ api.Principal, req api.Named[api.ShareUserSettings],
	st *service.State) (api.ShareUser, error) {
	q := req.Body
	u, err := find(st.Sharing.Users, "share user", req.Name)
	if err != nil {
		return api.ShareUser{}, err
	}
	return f.putUser(ctx, st, service.ShareChange{}, u, q)
}

func (f *shares) putUser(ctx context.Context, st *service.State, c service.ShareChange, u nasconf.User,
	q api.ShareUserSettings) (api.ShareUser, error) {
	set(&u.Groups, q.Groups)
	set(&u.Quota, q.Quota)
	c.Users = map[string]*nasconf.User{u.Name: &u}
	if q.Password != nil {
		sealed, err := f.sealPassword(ctx, u.Name, *q.Password)
		if err != nil {
			return api.ShareUser{}, err
		}
		c.Passwords = map[string]*service.Sealed{u.Name: sealed}
	}
	if err := f.commit(ctx, st, c); err != nil {
		return api.ShareUser{}, err
	}
	return describeUser(f.state(), u, f.queryServers(st)), nil
}

// sealPassword returns the stored form of a password, which is nil for the empty password.
func (f *shares) sealPassword(ctx context.Context, user, password string) (*service.Sealed, error) {
	if password == "" {
		return nil, nil
	}
	if n := utf8.RuneCountInString(password); n < minPassword || n > maxPassword ||
		strings.ContainsFunc(password, unicode.IsControl) || strings.ContainsRune(password, utf8.RuneError) {
		return nil, api.Errorf(api.CodeUsage, "choose another password",
			"invalid password: must be %d to %d characters of UTF-8, without control characters", minPassword, maxPassword)
	}
	key, err := f.Keys.ClusterKey(ctx)
	if err != nil {
		return nil, err
	}
	data, err := key.Seal(service.PasswordOwner(user), []byte(nasconf.NTHash(password)), rand.Reader)
	return &service.Sealed{Key: key.ID(), Data: data}, err
}

// refuseGranted returns an error if a share names the user or "@group". The grant is not removed
// automatically, because a share without grants is open to every user.
func refuseGranted(st *service.State, name string) error {
	for _, s := range nasconf.Sorted(st.Sharing.Shares) {
		if slices.ContainsFunc(s.Allow, func(g nasconf.Grant) bool { return g.Name == name }) {
			return api.Errorf(api.CodeRefused, "replace that list with "+advice.Run("share edit %s", s.Name)+
				" --allow, or remove the share",
				"cannot remove %s: it is in the allow list of share %s", name, s.Name)
		}
		if slices.Contains(s.Admins, name) || slices.ContainsFunc(s.NFS, func(e nasconf.Export) bool { return e.AllSquash == name }) {
			return api.Errorf(api.CodeRefused, advice.Run("share edit %s --help", s.Name),
				"cannot remove %s: share %s names it in --admins or as the user of all_squash", name, s.Name)
		}
	}
	return nil
}

func (f *shares) removeUser(ctx context.Context, _ api.Principal, req api.ByName, st *service.State) (api.Done, error) {
	u, err := find(st.Sharing.Users, "share user", req.Name)
	if err = cmp.Or(err, refuseGranted(st, u.Name)); err != nil {
		return api.Done{}, err
	}
	return done("share user " + u.Name + " was removed; the user's files remain"), f.commit(ctx, st,
		service.ShareChange{Users: map[string]*nasconf.User{u.Name: nil}, Passwords: map[string]*service.Sealed{u.Name: nil}})
}

func (f *shares) listGroups(status.View) []api.ShareGroup {
	s, members := f.state().Sharing, map[string][]string{}
	for _, u := range nasconf.Sorted(s.Users) {
		for _, g := range u.Groups {
			members[g] = append(members[g], u.Name)
		}
	}
	return convert(nasconf.Sorted(s.Groups), func(g nasconf.Group) api.ShareGroup {
		return api.ShareGroup{Name: g.Name, GID: g.GID, Members: members[g.Name]}
	})
}

func (f *shares) createGroup(ctx context.Context, _ api.Principal, q api.ShareGroupCreate,
	st *service.State) (api.ShareGroup, error) {
	if old, exists := st.Sharing.Groups[q.Name]; exists {
		var d existing.Differences
		d.Compare("GID", old.GID, cmp.Or(q.GID, &old.GID))
		return api.ShareGroup{}, d.Explain(api.Errorf(api.CodeExists, "clusteradm share group list", "share group %s already exists", q.Name))
	}
	var c service.ShareChange
	g := nasconf.Group{Name: q.Name, GID: chooseID(st.Sharing, f.queryServers(st), q.GID, &c)}
	c.Groups = map[string]*nasconf.Group{g.Name: &g}
	return api.ShareGroup{Name: g.Name, GID: g.GID}, f.commit(ctx, st, c)
}

func (f *shares) removeGroup(ctx context.Context, _ api.Principal, req api.ByName, st *service.State) (api.Done, error) {
	g, err := find(st.Sharing.Groups, "share group", req.Name)
	if err = cmp.Or(err, refuseGranted(st, "@"+g.Name)); err != nil {
		return api.Done{}, err
	}
	c := service.ShareChange{Groups: map[string]*nasconf.Group{g.Name: nil}, Users: map[string]*nasconf.User{}}
	for name, u := range st.Sharing.Users {
		if i := slices.Index(u.Groups, g.Name); i >= 0 {
			u.Groups = slices.Delete(slices.Clone(u.Groups), i, i+1)
			c.Users[name] = &u
		}
	}
	return done("share group " + g.Name + " was removed"), f.commit(ctx, st, c)
}
