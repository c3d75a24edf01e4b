package lab

import (
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// accessUser is a user in the model of TestSharesAccess.
type accessUser struct {
	name   string
	uid    int
	exists bool // the user has an account
	groups []string
}

// accessFile is a file or a directory in the model. The owner may always do what the share allows.
type accessFile struct {
	path  string
	owner int
	isDir bool
	// read and write name who else may do that: "all", "staff" or "".
	read, write string
}

// accessRun compares the real access to the share office with its settings.
type accessRun struct {
	*nasLab
	random *rand.Rand
	users  []*accessUser
	files  []*accessFile
	server int
	serial int
}

// TestSharesAccess changes users, groups and --allow, copies trees in, and fails the share over. After
// each step, every user tries every file over NFSv4, NFSv3, an NFSv3 mount of its directory, and SMB.
// Each kind of step runs once per round. ACCESS_SEED repeats a run.
func TestSharesAccess(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "rsync")
	seed := testproc.Number(t, "ACCESS_SEED", testproc.Seed(t, rand.IntN(1<<30)))
	t.Logf("ACCESS_SEED=%d", seed)
	r := &accessRun{nasLab: newNASLab(t, "15s", 1), random: rand.New(rand.NewPCG(uint64(seed), 0)),
		users: []*accessUser{{name: "alice", uid: 1001}, {name: "bob", uid: 1002}, {name: "www", uid: 33}, {name: "dave", uid: 1004}}}
	r.useInstantFencing()
	r.admin("share group create staff --gid 3000")
	for _, u := range r.users[:3] {
		r.toggleAccount(u)
	}
	r.admin(createOffice + " --nfs3 --smb")
	r.run(r.createOverNFS, r.restrict, r.createOverSMB)
	for range testproc.Rounds(t, testproc.Count(t, 1)) {
		steps := []func() string{r.restrict, r.restrict, r.open, r.regroup, r.changeAccount, r.createOverNFS, r.createOverSMB,
			r.copyWithModes, r.copyWithACLs, r.widen, r.adopt, r.move, r.crash}
		r.random.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
		r.run(steps...)
	}
}

func (r *accessRun) run(steps ...func() string) {
	for _, step := range steps {
		r.serial++
		what := step()
		share := r.await("office", "is up to date", func(s api.Share) bool { return s.Pending == "" })
		r.step("%s; allowed: %v", what, share.Allow)
		r.compare(share)
		if r.t.Failed() {
			out, _ := r.servers[r.server].Run("getfacl -Rnp " + officeShares + "/office | tr -s '\\n' ' ' | sed 's/# file/\\n/g'")
			r.t.Fatalf("notices: %v\n%s", share.Notices, out)
		}
	}
}

func (r *accessRun) share() api.Share {
	return r.await("office", "is online", func(api.Share) bool { return true })
}

// accessOf returns the access that the output of share show gives to a user.
func accessOf(s api.Share, u *accessUser) (access string) {
	if len(s.Allow) == 0 {
		return "rw"
	}
	for _, g := range s.Allow {
		if g.Name == u.name {
			return g.Access
		} else if group, ok := strings.CutPrefix(g.Name, "@"); ok && slices.Contains(u.groups, group) {
			access = max(access, g.Access)
		}
	}
	return access
}

func (r *accessRun) anyUser() *accessUser { return r.users[r.random.IntN(len(r.users))] }

// writer returns a user with an account who may write, and allows one if necessary.
func (r *accessRun) writer() *accessUser {
	s := r.share()
	for _, i := range r.random.Perm(len(r.users)) {
		if u := r.users[i]; u.exists && accessOf(s, u) == "rw" {
			return u
		}
	}
	r.admin("share edit office --allow alice:rw")
	return r.users[0]
}

func (r *accessRun) restrict() string {
	var grants []string
	for _, i := range r.random.Perm(4)[:1+r.random.IntN(3)] {
		grants = append(grants, []string{"alice", "bob", "www", "@staff"}[i]+[]string{":ro", ":rw"}[r.random.IntN(2)])
	}
	r.admin("share edit office --allow " + strings.Join(grants, ","))
	return "new grants"
}

func (r *accessRun) open() string {
	r.admin("share edit office --allow everyone")
	return "no grants"
}

func (r *accessRun) regroup() string {
	u, groups := r.users[r.random.IntN(3)], "none"
	if len(u.groups) == 0 {
		u.groups, groups = []string{"staff"}, "staff"
	} else {
		u.groups = nil
	}
	r.admin("share user edit " + u.name + " --groups " + groups)
	return u.name + " has the groups " + groups
}

func (r *accessRun) changeAccount() string { return r.toggleAccount(r.users[3]) }

func (r *accessRun) toggleAccount(u *accessUser) string {
	if u.exists {
		r.admin("share user remove " + u.name + " --yes")
		u.exists, u.groups = false, nil
		return u.name + " is removed"
	}
	r.addUser(fmt.Sprint(u.name, " --groups staff --uid ", u.uid))
	u.exists, u.groups = true, []string{"staff"}
	return u.name + " is created"
}

// addTree adds a directory with a public file to the model, and drops the oldest trees from it.
func (r *accessRun) addTree(owner int, write string, more ...*accessFile) string {
	dir := fmt.Sprint("tree", r.serial)
	if len(r.files) > 12 {
		oldest := r.files[0].path
		r.files = slices.DeleteFunc(r.files, func(f *accessFile) bool { return f.path == oldest || path.Dir(f.path) == oldest })
	}
	r.files = append(r.files, &accessFile{dir, owner, true, "all", write}, &accessFile{dir + "/public", owner, false, "all", write})
	for _, f := range more {
		f.path, f.owner = dir+"/"+f.path, owner
		r.files = append(r.files, f)
	}
	return dir
}

const mountOffice3 = "mkdir -p /mnt/v3; mount -t nfs -o vers=3,nolock " + nasAddress + ":/office /mnt/v3\n"

func (r *accessRun) createOverNFS() string {
	u := r.writer()
	r.check(r.clients[0], "create", mountOffice3+fmt.Sprintf(`as %d sh -ec 'mkdir /mnt/v3/%s; cd /mnt/v3/%[2]s
echo a >public; echo a >private; chmod 600 private'; umount /mnt/v3`, u.uid, r.addTree(u.uid, "all", &accessFile{path: "private"})))
	return u.name + " creates files over NFS"
}

func (r *accessRun) createOverSMB() string {
	u := r.writer()
	r.smb(u.name, "office", fmt.Sprintf("mkdir %s; put password %[1]s/public", r.addTree(u.uid, "all")), "putting")
	return u.name + " creates files over SMB"
}

func (r *accessRun) copyWithModes() string { return r.copyIn("-a") }

func (r *accessRun) copyWithACLs() string {
	return r.copyIn("-aA", &accessFile{path: "staff", read: "staff", write: "staff"})
}

// copyIn also copies the mode of the top directory, which a share without grants keeps.
func (r *accessRun) copyIn(options string, more ...*accessFile) string {
	u, top := r.anyUser(), "755"
	if len(r.share().Allow) == 0 {
		top = "777"
	}
	dir := r.addTree(u.uid, "", append(more, &accessFile{path: "private"})...)
	r.check(r.servers[r.server].Guest, "copy", fmt.Sprintf(`rm -rf /tmp/old; mkdir -m %s /tmp/old; mkdir -m 755 /tmp/old/%s; cd /tmp/old/%[2]s
echo a | tee public private staff >/dev/null; chmod 644 public; chmod 600 private; chmod 660 staff; chown -R %d:3000 /tmp/old
setfacl -d -m u::rwx,g::rwx,o::rwx /tmp/old; rsync %s /tmp/old/ %s/office/; sync -f %[5]s/office`, top, dir, u.uid, options, officeShares))
	r.awaitScan()
	return "rsync " + options + " copies the files of " + u.name
}

// widen gives a file and its directory to all users in every way.
func (r *accessRun) widen() string {
	dir := r.addTree(0, "all")
	r.check(r.servers[r.server].Guest, "widen", fmt.Sprintf(`cd %s/office; mkdir %s; echo a >%[2]s/public
chmod -R 777 %[2]s; setfacl -R -m u:1001:rwx,u:1004:rwx,g:3000:rwx,g:100:rwx %[2]s; sync -f .`, officeShares, dir))
	r.awaitScan()
	return "root opens files to all"
}

// awaitScan waits until the server has completed a scan that began after the call. Each suspension
// of the file's owner needs another scan.
func (r *accessRun) awaitScan() {
	if len(r.share().Allow) > 0 {
		r.check(r.servers[r.server].Guest, "await a scan", "cd "+officeShares+`/office; touch probe
suspended() { test "$(stat -c %u probe)" != 1999; }
for i in 1 2 3; do chown 1999 probe; eventually suspended; done; rm probe`)
	}
}

func (r *accessRun) adopt() string {
	r.admin("share adopt office --yes")
	for _, f := range r.files {
		if f.read == "all" {
			f.write = "all"
		}
	}
	return "the files are adopted"
}

func (r *accessRun) move() string {
	r.server = 1 - r.server
	r.admin("service move office " + r.servers[r.server].Name() + " --timeout 4m")
	r.awaitOn(r.servers[r.server])
	return "the service has moved"
}

func (r *accessRun) crash() string {
	old := r.servers[r.server]
	r.server = 1 - r.server
	r.kill(old)
	r.awaitOn(r.servers[r.server])
	r.revive(old)
	return "the server has crashed"
}

// compare tries each file as each user. The mounts are new, because a client caches its rights.
func (r *accessRun) compare(s api.Share) {
	script := mountOffice3 + mountNFS("office")
	tries := ""
	for _, f := range r.files {
		if f.isDir {
			script += fmt.Sprintf("mkdir -p /mnt/sub/%s; mount -t nfs -o vers=3,nolock,nosharecache %s:/office/%[1]s /mnt/sub/%[1]s\n", f.path, nasAddress)
			tries += fmt.Sprintf("compgen -G \"$m/%s/*\" >/dev/null && echo $m $UID read %[1]s; : >$m/%[1]s/new.$UID.%d.${m##*/} && echo $m $UID write %[1]s\n",
				f.path, r.serial)
		} else { // the owner of a file can change its mode, and so can write it
			tries += fmt.Sprintf("read -n 1 <$m/%s && echo $m $UID read %[1]s; { echo a >>$m/%[1]s || test -O $m/%[1]s; } && echo $m $UID write %[1]s\n", f.path)
		}
	}
	for _, u := range r.users {
		script += fmt.Sprintf("as %d bash 2>/dev/null <<'END'\nfor m in /mnt/office /mnt/v3 /mnt/sub; do\n%sdone; true\nEND\n", u.uid, tries)
	}
	out := r.clients[0].MustRun(shareTools + script + "umount -a -t nfs,nfs4")
	for _, u := range r.users {
		for _, mount := range []string{"/mnt/office", "/mnt/v3", "/mnt/sub"} {
			r.expect(s, u, mount, func(f *accessFile, op string) bool {
				return strings.Contains(out, fmt.Sprintf("%s %d %s %s\n", mount, u.uid, op, f.path))
			})
		}
		if u.exists {
			r.compareSMB(s, u)
		}
	}
}

func (r *accessRun) compareSMB(s api.Share, u *accessUser) {
	commands, written := "lcd "+r.l.Share, func(f *accessFile) string {
		if f.isDir {
			return fmt.Sprint(f.path, "/new.", u.uid, ".", r.serial)
		}
		return f.path
	}
	for _, f := range r.files {
		commands += "; put line " + written(f)
		if !f.isDir {
			commands += "; get " + f.path + " /dev/null"
		}
	}
	// smbclient exits with an error after each refusal.
	out, _ := r.onHub("sh", "-c", `echo a >"$0/line"; exec "$@"`, r.l.Share, "smbclient", "-s", "/dev/null", "-t", "120",
		"//"+nasAddress+"/office", "-U", u.name+"%"+sharePassword, "-c", commands)
	text := strings.ReplaceAll(string(out), `\`, "/")
	if strings.Contains(strings.ReplaceAll(text, "NT_STATUS_ACCESS_DENIED", ""), "NT_STATUS_") {
		r.t.Fatalf("smbclient as %s has failed for another reason than a refusal:\n%s", u.name, out)
	}
	r.expect(s, u, "SMB", func(f *accessFile, op string) bool {
		switch {
		case op == "write":
			return strings.Contains(text, "putting file line as /"+written(f)+" ")
		case f.isDir:
			return strings.Contains(text, "getting file /"+f.path+"/")
		}
		return strings.Contains(text, "getting file /"+f.path+" ")
	})
}

// expect compares what a user could do on one path with the share's settings and the owners' restrictions.
func (r *accessRun) expect(s api.Share, u *accessUser, via string, could func(f *accessFile, op string) bool) {
	access := accessOf(s, u)
	for _, f := range r.files {
		admits := func(who string) bool { return f.owner == u.uid || who == "all" || slices.Contains(u.groups, who) }
		for op, want := range map[string]bool{"read": access != "" && admits(f.read), "write": access == "rw" && admits(f.write)} {
			if could(f, op) != want {
				r.t.Errorf("%s has the access %q; via %s, %s %+v: allowed is %t", u.name, access, via, op, *f, !want)
			}
		}
	}
}
