package nasconf

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Limits of a catalog.
const (
	maxShares   = 256
	maxAccounts = 1000 // users, and likewise groups
	maxEntries  = 64   // networks or grants of a share, and groups of a user
	maxComment  = 256  // bytes
	minQuota    = 1 << 20
	maxQuota    = 1 << 60
	maxID       = 1<<30 - 1 // Samba derives a 32-bit RID from twice the ID
)

// FirstRegularID is the lowest user or group ID that cluster format 3 accepts.
const FirstRegularID = 1000

var (
	shareName   = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9_.-]{0,62}[A-Za-z0-9_])?$`)
	accountName = regexp.MustCompile(`^[a-z][a-z0-9_.-]{0,31}$`)

	reservedShares   = []string{"global", "globals", "homes", "printers"}
	reservedAccounts = []string{"root", "nobody", "nogroup", "users", "guest", "guests", "everyone", "administrators", "none"}
)

// CheckShareName returns an error unless name is safe as a directory, an export and a section of
// smb.conf.
func CheckShareName(name string) error {
	if !shareName.MatchString(name) {
		return fmt.Errorf("invalid share name %.80q: must be 1 to 64 ASCII letters, digits, '-', '_' and '.', "+
			"begin with a letter or a digit, and not end with '-' or '.'", name)
	}
	if slices.Contains(reservedShares, strings.ToLower(name)) {
		return fmt.Errorf("invalid share name %q: Samba reserves it", name)
	}
	return nil
}

func checkAccount(kind, name string, id uint32) error {
	switch {
	case !accountName.MatchString(name):
		return fmt.Errorf("invalid %s name %.80q: must be 1 to 32 lowercase ASCII letters, digits, '-', '_' and '.', "+
			"and begin with a letter", kind, name)
	case slices.Contains(reservedAccounts, name):
		return fmt.Errorf("invalid %s name %q: it is reserved", kind, name)
	case id == 0 || id > maxID || id == GuestID || id == GuestID+1:
		return fmt.Errorf("%s %s: invalid ID %d: must be 1 to %d, and neither 65534 nor 65535", kind, name, id, maxID)
	case kind == "group" && id == UsersGID:
		return fmt.Errorf("group %s: invalid ID %d: it belongs to the group users, which has all users", name, id)
	}
	return nil
}

// checkComment refuses what smb.conf cannot quote: '%' starts a substitution, and a backslash
// continues the line. Samba also removes enclosing quotes and repeated spaces.
func checkComment(text string) error {
	switch {
	case len(text) > maxComment:
		return fmt.Errorf("the comment has %d bytes; the limit is %d", len(text), maxComment)
	case !utf8.ValidString(text), strings.ContainsFunc(text, unicode.IsControl), strings.ContainsAny(text, `%\"`):
		return fmt.Errorf("invalid comment %q: must be one line without '%%', backslashes and double quotes", text)
	case strings.Trim(text, " ") != text, strings.Contains(text, "  "):
		return fmt.Errorf("invalid comment %q: must not have leading, trailing or repeated spaces", text)
	}
	return nil
}

func checkAccess(who, access string) error {
	if access != ReadOnly && access != ReadWrite {
		return fmt.Errorf("invalid access %.20q for %.80q: must be ro or rw", access, who)
	}
	return nil
}

func checkQuota(bytes int64) error {
	if bytes != 0 && (bytes < minQuota || bytes > maxQuota) {
		return fmt.Errorf("invalid quota of %d bytes: must be 1 MiB to 1 EiB", bytes)
	}
	return nil
}

func checkNetwork(protocol, text string) error {
	p, err := netip.ParsePrefix(text)
	if err != nil || !p.Addr().Is4() {
		return fmt.Errorf("invalid %s network %.80q: must be an IPv4 network such as 192.0.2.0/24", protocol, text)
	}
	if p != p.Masked() {
		return fmt.Errorf("invalid %s network %s: use %s for the network or %s/32 for one client", protocol, p, p.Masked(), p.Addr())
	}
	return nil
}

func (c *Catalog) checkShare(s Share) error {
	switch {
	case len(s.NFS) == 0 && !s.SMB:
		return errors.New("it needs at least one of NFS and SMB")
	case s.Guest != "" && !s.SMB:
		return errors.New("guest access needs SMB")
	case len(s.NFS) > maxEntries || len(s.Allow) > maxEntries:
		return fmt.Errorf("the limit is %d networks and %[1]d users or groups", maxEntries)
	}
	err := cmp.Or(checkComment(s.Comment), checkQuota(s.Quota), checkAccess("guests", cmp.Or(s.Guest, ReadOnly)))
	var names []string
	for _, e := range s.NFS {
		err, names = cmp.Or(err, c.checkExport(s, e)), append(names, e.Network)
	}
	for _, g := range s.Allow {
		err, names = cmp.Or(err, c.checkExists(g.Name), checkAccess(g.Name, g.Access)), append(names, g.Name)
	}
	return cmp.Or(err, checkDistinct(names), c.checkSMB(s))
}

func (c *Catalog) checkExport(s Share, e Export) error {
	switch {
	case e.AllSquash == "":
	case len(s.Allow) > 0:
		return errors.New("all_squash cannot be combined with an allow list, because all users of a client would get the same access")
	case e.NoRootSquash:
		return errors.New("all_squash cannot be combined with no_root_squash")
	case e.AllSquash != GuestName && c.Users[e.AllSquash].Name == "":
		return fmt.Errorf("all_squash: user %.80q not found", e.AllSquash)
	}
	if e.Insecure { // all shares of a service are on one filesystem, and a file handle can name any of its files
		for _, other := range Sorted(c.Shares) {
			if other.Service == s.Service && len(other.Allow) > 0 {
				return fmt.Errorf("insecure cannot be combined with the allow list of share %s on the same service, "+
					"because any program on a client could act as any user", other.Name)
			}
		}
	}
	return cmp.Or(checkNetwork("NFS", e.Network), checkAccess(e.Network, e.Access))
}

func (c *Catalog) checkSMB(s Share) (err error) {
	switch {
	case !s.SMB && (s.SMBEncrypt || len(s.SMBNetworks) > 0 || len(s.Admins) > 0):
		return errors.New("SMB networks, SMB encryption and administrators need SMB")
	case s.SMBEncrypt && s.Guest != "":
		return errors.New("SMB encryption cannot be combined with guest access, because a guest has no key")
	case len(s.SMBNetworks) > maxEntries || len(s.Admins) > maxEntries:
		return fmt.Errorf("the limit is %d SMB networks and %[1]d administrators", maxEntries)
	}
	for _, network := range s.SMBNetworks {
		err = cmp.Or(err, checkNetwork("SMB", network))
	}
	for _, name := range s.Admins {
		err = cmp.Or(err, c.checkExists(name))
	}
	return cmp.Or(err, checkDistinct(s.SMBNetworks), checkDistinct(s.Admins))
}

// CheckClientGroups returns an error if a service could not enforce the grants of its shares with the
// groups that NFS clients send.
func (c *Catalog) CheckClientGroups(service string) error {
	for _, s := range Sorted(c.Shares) {
		if s.Service == service && len(s.NFS) > 0 && len(s.Allow) > 0 {
			return fmt.Errorf("client_groups of service %s cannot be combined with the allow list of the NFS share %s, "+
				"because the clients would decide who is in its groups", service, s.Name)
		}
	}
	return nil
}

// checkExists returns an error unless the catalog has the user or "@group".
func (c *Catalog) checkExists(name string) error {
	group, isGroup := strings.CutPrefix(name, "@")
	if _, ok := c.Groups[group]; isGroup && !ok {
		return fmt.Errorf("group %.80q not found", group)
	}
	if _, ok := c.Users[name]; !isGroup && !ok {
		return fmt.Errorf("user %.80q not found", name)
	}
	return nil
}

func checkDistinct(names []string) error {
	for i, name := range names {
		if slices.Contains(names[:i], name) {
			return fmt.Errorf("%.80q is listed twice", name)
		}
	}
	return nil
}

func (c *Catalog) checkUser(u User) error {
	if len(u.Groups) > maxEntries {
		return fmt.Errorf("the limit is %d groups", maxEntries)
	}
	err := cmp.Or(checkQuota(u.Quota), checkDistinct(u.Groups))
	for _, g := range u.Groups {
		err = cmp.Or(err, c.checkExists("@"+g))
	}
	return err
}

// Validate returns the first fault of the catalog. Only a valid catalog may be rendered, because
// the file formats have no quoting.
func (c *Catalog) Validate() (err error) {
	if len(c.Shares) > maxShares || len(c.Users) > maxAccounts || len(c.Groups) > maxAccounts {
		return fmt.Errorf("the limit is %d shares, %d users and %[2]d groups", maxShares, maxAccounts)
	}
	holders := map[string]string{}
	claim := func(what, name string) error {
		if other, taken := holders[what]; taken {
			return fmt.Errorf("the %s cannot belong to both %s and %s", what, other, name)
		}
		holders[what] = name
		return nil
	}
	for _, g := range Sorted(c.Groups) {
		err = cmp.Or(err, checkAccount("group", g.Name, g.GID), claim(fmt.Sprint("group ID ", g.GID), g.Name),
			claim("name "+g.Name, "a group"))
	}
	for _, u := range Sorted(c.Users) {
		err = cmp.Or(err, checkAccount("user", u.Name, u.UID), claim(fmt.Sprint("user ID ", u.UID), u.Name),
			claim("name "+u.Name, "a user"), about("user "+u.Name, c.checkUser(u)))
	}
	for _, s := range Sorted(c.Shares) {
		err = cmp.Or(err, CheckShareName(s.Name), claim("SMB name "+strings.ToLower(s.Name), s.Name),
			about("share "+s.Name, c.checkShare(s)))
	}
	return err
}

func about(object string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", object, err)
	}
	return nil
}

// Sorted returns the values of a map in the order of their names.
func Sorted[T any](byName map[string]T) (out []T) {
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		out = append(out, byName[name])
	}
	return out
}
