package nasacl

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const alice, bob, carol, stranger, staff, sales = 1001, 1002, 1003, 1999, 3000, 3001

var (
	names = map[uint32]string{alice: "alice", bob: "bob", carol: "carol", stranger: "stranger", nasconf.GuestID: nasconf.GuestName}
	uids  = []uint32{alice, bob, carol, stranger, nasconf.GuestID}
	other = nasconf.Share{Name: "other"}
)

// office is a catalog with one share.
type office struct {
	nasconf.Catalog
	share nasconf.Share
}

func newOffice(allow ...nasconf.Grant) *office {
	s := nasconf.Share{Name: "office", NFS: []nasconf.Export{{}}, Allow: allow}
	return &office{share: s, Catalog: nasconf.Catalog{Shares: map[string]nasconf.Share{s.Name: s, other.Name: other},
		Groups: map[string]nasconf.Group{"staff": {Name: "staff", GID: staff}, "sales": {Name: "sales", GID: sales}},
		Users: map[string]nasconf.User{"alice": {Name: "alice", UID: alice, Groups: []string{"staff"}},
			"bob": {Name: "bob", UID: bob, Groups: []string{"staff", "sales"}}, "carol": {Name: "carol", UID: carol}}}}
}

func (o *office) policy() Policy { return NewPolicy(&o.Catalog, o.share) }

// rights is the kernel's check for an NFS caller. The owner has all rights, because of chmod. The
// primary group of a suspended owner is that of the file.
func (o *office) rights(f File, uid uint32) (rights Rights) {
	known, groups := o.NFSGroups()
	if known[uid] != nil {
		groups = known[uid]
	}
	if f.UID == nasconf.SuspendedID(uid) && !isHidden(f.GID) {
		groups = append(groups, f.GID)
	}
	a, matched := &f.Access, false
	if uid == f.UID {
		return All
	} else if r, ok := a.Users[uid]; ok && a.Mask != 0 {
		return r & a.Mask
	}
	for gid, r := range groupEntries(a, f.GID) {
		if slices.Contains(groups, gid) && (a.Mask != 0 || gid == f.GID) {
			rights, matched = rights|r&a.Mask, true
		}
	}
	if !matched {
		return a.Other
	}
	return rights
}

func (o *office) limit(uid uint32) Rights {
	return map[string]Rights{nasconf.ReadOnly: ReadOnly, nasconf.ReadWrite: All}[o.Access(o.share, names[uid])]
}

func randomOffice(r *rand.Rand) *office {
	var allow []nasconf.Grant
	for _, i := range r.Perm(5)[:1+r.IntN(3)] {
		allow = append(allow, nasconf.Grant{Name: []string{"alice", "bob", "carol", "@staff", "@sales"}[i], Access: []string{"ro", "rw"}[r.IntN(2)]})
	}
	o := newOffice(allow...)
	o.share.Guest = []string{"", "", "ro", "rw"}[r.IntN(4)]
	o.Shares[o.share.Name] = o.share
	return o
}

func randomFile(r *rand.Rand, uids, gids []uint32) File {
	acl := func() ACL {
		a := FromMode(r.Uint32())
		for range r.IntN(3) {
			a.Users[uids[r.IntN(len(uids))]], a.Groups[gids[r.IntN(len(gids))]] = Rights(r.IntN(8)), Rights(r.IntN(8))
			a.Mask = Rights(r.IntN(8))
		}
		return a
	}
	f := File{UID: uids[r.IntN(len(uids))], GID: gids[r.IntN(len(gids))], Access: acl(), IsDir: r.IntN(2) == 0}
	if f.IsDir && r.IntN(2) == 0 {
		f.Default = new(acl())
	}
	return f
}

var plainGroups = []uint32{0, nasconf.UsersGID, staff, sales, nasconf.GuestID}

func TestNoFileExceedsTheShare(t *testing.T) {
	r, s := rand.New(rand.NewPCG(1, 2)), newOffice().share
	gids := append([]uint32{nasconf.CallersGID, s.ReadersGID(), s.WritersGID(), other.ReadersGID(), other.WritersGID()}, plainGroups...)
	for range 5000 {
		f := randomFile(r, uids, gids)
		for range 3 {
			o := randomOffice(r)
			p, before := o.policy(), f
			p.Adopt = r.IntN(4) == 0
			f = p.Apply(f)
			for _, uid := range uids {
				if got := o.rights(f, uid); got&^o.limit(uid) != 0 {
					t.Fatalf("%+v: %d has %o:\n%+v\n%+v", o.share, uid, got, before, f)
				}
			}
			if again := o.policy().Apply(f); !again.Equal(f) {
				t.Fatalf("%+v: a second check changes the file:\n%+v\n%+v\n%+v", o.share, before, f, again)
			}
			if decoded, err := Decode(f.Access.Encode()); err != nil || !decoded.Equal(&f.Access) {
				t.Fatalf("%+v is decoded as %+v: %v", f.Access, decoded, err)
			}
		}
	}
}

func TestNobodyGainsAndSuspendedRightsReturn(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	r := rand.New(rand.NewPCG(3, 4))
	everyone := newOffice(nasconf.Grant{Name: "@staff", Access: "rw"}, nasconf.Grant{Name: "carol", Access: "rw"})
	for range 5000 {
		f, o := randomFile(r, uids, plainGroups), randomOffice(r)
		confined := o.policy().Apply(f)
		direct, resumed := everyone.policy().Apply(f), everyone.policy().Apply(confined)
		for _, uid := range uids {
			had, has := o.rights(f, uid), o.rights(confined, uid)
			if has&^had != 0 || uid == f.UID && f.Access.Owner&o.limit(uid)&^has != 0 {
				t.Fatalf("%+v: %d had %o and has %o:\n%+v\n%+v", o.share, uid, had, has, f, confined)
			}
			if everyone.rights(resumed, uid) != everyone.rights(direct, uid) {
				t.Fatalf("%+v: the rights of %d do not return:\n%+v\n%+v\n%+v", o.share, uid, f, direct, resumed)
			}
		}
	}
}

func TestNobodyGainsInTheConversion(t *testing.T) {
	r, replaced := rand.New(rand.NewPCG(5, 6)), 0
	for range 5000 {
		f, o := randomFile(r, uids, plainGroups), randomOffice(r)
		p := o.policy()
		p.Legacy = o.ACL(o.share)
		legacy := ParseLegacy(p.Legacy)
		maps.Copy(f.Access.Users, legacy.Users)
		maps.Copy(f.Access.Groups, legacy.Groups)
		converted := p.Apply(f)
		for _, uid := range uids {
			if had, has := o.rights(f, uid), o.rights(converted, uid); has&^(had&o.limit(uid)) != 0 {
				t.Fatalf("%+v: %d had %o and has %o:\n%+v\n%+v", o.share, uid, had, has, f, converted)
			}
		}
		if again := p.Apply(converted); !again.Equal(converted) {
			t.Fatalf("%+v: a repeated conversion changes the file:\n%+v\n%+v\n%+v", o.share, f, converted, again)
		}
		if !converted.Equal(o.policy().Apply(f)) {
			replaced++
		}
	}
	if replaced < 1000 {
		t.Errorf("only %d files had inherited entries", replaced)
	}
}

// In release 0.3.0, the share allowed only one grant. It is converted, and then also allows carol.
func TestALaterWriterGetsOnlyInheritedFiles(t *testing.T) {
	writers := newOffice().share.WritersGID()
	for _, grant := range []string{"alice", "@staff"} {
		old := newOffice(nasconf.Grant{Name: grant, Access: "rw"})
		now := newOffice(old.share.Allow[0], nasconf.Grant{Name: "carol", Access: "rw"})
		for name, c := range map[string]struct {
			gid                 uint32
			group, other, carol Rights
			top                 bool
		}{
			"inherited":                      {nasconf.UsersGID, ReadOnly, ReadOnly, All, false},
			"created after a node's upgrade": {writers, ReadOnly, ReadOnly, All, false},
			"closed by a Windows ACL":        {nasconf.UsersGID, 0, 0, 0, false},
			"closed to all but its group":    {staff, All, 0, 0, false},
			"the top directory":              {0, 0, 0, All, true},
		} {
			p := old.policy()
			p.Legacy, p.ForTop = old.ACL(old.share), c.top
			f := File{UID: alice, GID: c.gid, IsDir: true, Access: ParseLegacy(p.Legacy)}
			f.Access.Group, f.Access.Other = c.group, c.other
			f.Access.Groups[c.gid] |= c.group // Samba repeats the owning group
			f = now.policy().Apply(p.Apply(f))
			if got := now.rights(f, carol); got != c.carol {
				t.Errorf("%s, %s: carol has %o: %+v", grant, name, got, f)
			}
		}
	}
}

func TestUsualFiles(t *testing.T) {
	old := newOffice(nasconf.Grant{Name: "alice", Access: "rw"}, nasconf.Grant{Name: "carol", Access: "ro"})
	legacy := old.ACL(old.share)
	inherited := func(mask, others Rights) ACL {
		a := ParseLegacy(legacy)
		a.Group, a.Mask, a.Other = ReadOnly, mask, others
		return a
	}
	closed := newOffice(nasconf.Grant{Name: "@staff", Access: "rw"}, nasconf.Grant{Name: "carol", Access: "ro"})
	const rw = Read | Write
	for name, c := range map[string]struct {
		acl        ACL
		gid        uint32
		adopt      bool
		bob, carol Rights
	}{
		"from an open share":     {FromMode(0o666), nasconf.UsersGID, false, rw, Read},
		"inherited in 0.3.0":     {inherited(rw, Read), nasconf.UsersGID, false, rw, Read},
		"private in 0.3.0":       {inherited(0, 0), nasconf.UsersGID, true, 0, 0},
		"read-only in 0.3.0":     {inherited(Read, Read), nasconf.UsersGID, false, Read, Read},
		"copied":                 {FromMode(0o644), 0, false, Read, Read},
		"closed to its group":    {FromMode(0o604), sales, true, 0, 0},
		"copied and adopted":     {FromMode(0o644), 0, true, rw, Read},
		"private and adopted":    {FromMode(0o600), nasconf.UsersGID, true, 0, 0},
		"of a group and adopted": {FromMode(0o640), sales, true, Read, 0},
	} {
		p := closed.policy()
		p.Legacy, p.Adopt = legacy, c.adopt
		f := p.Apply(File{UID: alice, GID: c.gid, Access: c.acl})
		if closed.rights(f, bob) != c.bob || closed.rights(f, carol) != c.carol || f.UID != alice {
			t.Errorf("%s: bob has %o and carol has %o: %+v", name, closed.rights(f, bob), closed.rights(f, carol), f)
		}
		var want Rights
		if c.carol != 0 {
			want = c.bob
		}
		if opened := newOffice().policy().Apply(f); opened.Access.Other != want || opened.Access.hasNamedEntries() && c.carol != 0 {
			t.Errorf("%s: without grants, the file has %+v", name, opened)
		}
	}
}

func TestChmodOpensACopiedFile(t *testing.T) {
	o := newOffice(nasconf.Grant{Name: "@staff", Access: "rw"}, nasconf.Grant{Name: "carol", Access: "ro"})
	f := o.policy().Apply(File{UID: alice, GID: sales, IsDir: true, Access: FromMode(0o755)})
	f.Access.Mask = All // chmod g+w
	if f = o.policy().Apply(f); o.rights(f, bob) != All || o.rights(f, carol) != ReadOnly {
		t.Errorf("bob has %o, and carol has %o", o.rights(f, bob), o.rights(f, carol))
	}
}

func TestOnlyClosedVersionsKeepOutsidersOut(t *testing.T) {
	old := newOffice(nasconf.Grant{Name: "@staff", Access: "rw"})
	legacy := File{Access: ParseLegacy(old.ACL(old.share))}
	now := newOffice(nasconf.Grant{Name: "alice", Access: "rw"}).policy()
	if !old.policy().KeepsOut(legacy) || !now.KeepsOut(old.policy().Top(File{})) {
		t.Error("a closed directory is taken for an open one")
	}
	if !now.KeepsOut(now.Apply(File{IsDir: true, Access: FromMode(0o755)})) {
		t.Error("the rights of others count, although they apply to no NFS caller")
	}
	if now.KeepsOut(legacy) || now.KeepsOut(newOffice().policy().Top(File{})) {
		t.Error("a directory that bob can pass is taken for a closed one")
	}
}

// The IDs are stored in the files of every volume.
func TestHiddenGroupsAreStable(t *testing.T) {
	if got := (nasconf.Share{Name: "office"}).WritersGID(); got != 2038952111 {
		t.Errorf("the writers of office have the ID %d", got)
	}
}
