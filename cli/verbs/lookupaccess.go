package verbs

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/api/token"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// This file has the lookups of memberships, users, tenants and credentials.

func findMembership(q query) (found, error) {
	st, err := get(q.ctx, q.app, api.RouteGetStatus)
	return found{exists: st.Health != api.HealthUninit}, err
}

func findOwnCluster(q query) (found, error) {
	if len(q.args) == 0 {
		return found{}, flagUsage(q.cmd, "--restore and --if-not-exists cannot be used together")
	}
	st, err := get(q.ctx, q.app, api.RouteGetStatus)
	switch {
	case err != nil || st.Health == api.HealthUninit:
		return found{}, err
	case st.Cluster != q.args[0]:
		return found{}, mismatch("clusteradm status", "this node is already a member of cluster %s, not of %s", st.Cluster, q.args[0])
	}
	return found{exists: true, warning: ignoredInitFlags(q, &st)}, nil
}

// ignoredInitFlags returns a warning if --address or --replicas differs from the existing cluster.
func ignoredInitFlags(q query, st *api.Status) string {
	var differences []string
	if wanted := q.text("address"); wanted != "" && !slices.ContainsFunc(st.Nodes, func(n api.Node) bool {
		has, _ := netip.ParseAddrPort(n.Raft)
		address, _ := netip.ParseAddr(strings.Trim(wanted, "[]"))
		network, _ := netip.ParsePrefix(wanted)
		return has.IsValid() && has.Addr() == address || network.Contains(has.Addr())
	}) {
		differences = append(differences, "--address applies only to a new cluster, and no node is at "+wanted)
	}
	if wanted := q.text("replicas"); wanted != "" {
		if d, err := get(q.ctx, q.app, api.RouteGetDefaults); err == nil && fmt.Sprint(d.Replicas) != wanted {
			differences = append(differences, "--replicas applies only to a new cluster; to change the default, run "+
				advice.Run("cluster defaults --replicas %s", wanted))
		}
	}
	return strings.Join(differences, "; ")
}

// findJoinedCluster finds the membership of this node in a cluster that has a node at the given address.
func findJoinedCluster(q query) (found, error) {
	_, address, err := splitJoin(q.args[0])
	if err != nil {
		return found{}, err
	}
	st, err := get(q.ctx, q.app, api.RouteGetStatus)
	if err != nil || st.Health == api.HealthUninit {
		return found{}, err
	}
	there := clusterAt(q, address)
	if there != "" && st.UUID != "" && there != st.UUID { // that machine may have started over under the same name
		return found{}, mismatch("to start over on this machine, see clusterd reset --help",
			"this node is already a member of cluster %s, but the node at %s belongs to another cluster", st.Cluster, address)
	}
	if st.Stale {
		return found{}, errStale()
	}
	wanted := resolve(q, address)
	for _, n := range st.Nodes {
		if slices.ContainsFunc(resolve(q, n.API), func(has string) bool { return slices.Contains(wanted, has) }) {
			return found{exists: true}, nil
		}
	}
	if there != "" && there == st.UUID { // a member also responds on its other networks
		return found{exists: true}, nil
	}
	return found{}, mismatch("clusteradm node list -o wide",
		"this node is already a member of cluster %s, but no node of that cluster has the API address %s", st.Cluster, address)
}

// clusterAt returns the UUID of the cluster whose certificate the server at address presents, or "".
func clusterAt(q query, address string) string {
	ctx, cancel := context.WithTimeout(q.ctx, 5*time.Second)
	defer cancel()
	dialer := tls.Dialer{Config: &tls.Config{MinVersion: tls.VersionTLS13,
		InsecureSkipVerify: true}} //nolint:gosec // nothing is sent, and the result grants nothing
	c, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return ""
	}
	defer c.Close()
	id, _ := pki.IdentityOf(c.(*tls.Conn).ConnectionState().PeerCertificates[0]) // another service has no identity
	return id.Cluster
}

// resolve returns HOST:PORT, followed by the same with each IP address of HOST.
func resolve(q query, address string) []string {
	all := []string{address}
	if host, port, err := net.SplitHostPort(address); err == nil {
		ips, _ := net.DefaultResolver.LookupHost(q.ctx, host) // an unknown name still equals itself
		for _, ip := range ips {
			all = append(all, net.JoinHostPort(ip, port))
		}
	}
	return all
}

// The forms of IDs. Other text, such as a holder's name or a whole token, may stand for a credential that still works.
var (
	joinTokenID  = regexp.MustCompile(`^[a-z2-7]{8}$`)
	credentialID = regexp.MustCompile(`^[0-9a-fA-F]{16}$`)
)

func findJoinToken(q query) (found, error) {
	if !joinTokenID.MatchString(q.args[0]) { // the error does not quote it, because it may be the secret
		return found{}, usagef("clusteradm token list", "token revoke: invalid ID: must be the 8 characters that token list shows")
	}
	return existence(search(q, api.RouteListTokens, func(t api.Token) bool { return t.ID == q.args[0] }))
}

func findUser(q query) (found, error) {
	name := q.args[0]
	u, err := search(q, api.RouteListUsers, func(u api.User) bool { return u.Name == name })
	if u == nil {
		return found{}, err
	}
	if role := strings.ToLower(q.text("role")); role != string(u.Role) {
		return found{}, mismatch(advice.Run("user set %s --help", name), "user %s already exists with the role %s, not %q", name, u.Role, role)
	}
	return findHolderFile(q, api.KindUser, advice.Run("user certificate %s %s", name, q.args[1]))
}

// findAdminCertificate does not accept the certificate of a user with another role.
func findAdminCertificate(q query) (found, error) {
	u, err := search(q, api.RouteListUsers, func(u api.User) bool { return u.Name == q.args[0] })
	switch {
	case err != nil:
		return found{}, err
	case u != nil && u.Role != api.RoleAdmin:
		return found{}, mismatch(advice.Run("user certificate %s DIR", u.Name),
			"user %s has the role %s, so it cannot get an administrator's certificate", u.Name, u.Role)
	}
	return findCredentialFile(api.KindUser)(q)
}

func findTenant(q query) (found, error) {
	name := q.args[0]
	t, err := search(q, api.RouteListTenants, func(t api.Tenant) bool { return t.Name == name })
	if t == nil {
		return found{}, err
	}
	quota, err := parseTenantQuota(q.cmd, q.text("quota"))
	if err != nil {
		return found{}, err
	}
	if quota != t.Quota {
		return found{}, mismatch(advice.Run("tenant set %s --quota %s", name, q.text("quota")),
			"tenant %s already exists with the quota %s, not %s", name, formatShareQuota(t.Quota), formatShareQuota(quota))
	}
	return findHolderFile(q, api.KindTenant, advice.Run("tenant token create %s %s", name, q.args[1]))
}

func findHostToken(q query) (found, error) {
	name := q.args[0]
	h, err := search(q, api.RouteListHosts, func(h api.Host) bool { return h.Name == name })
	if h == nil {
		return found{}, err
	}
	volumes, _ := q.cmd.Flags().GetStringSlice("volume") // the command has this flag
	asSet := func(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }
	replace := advice.Run("host token create %s FILE --replace", name)
	switch {
	case !works(h.Credential): // a playbook must not undo a revocation
		return found{}, mismatch(replace, "host %s already exists, but its token is %s", name, h.Credential.State)
	case q.text("volume") != "" && (!h.Restricted || !slices.Equal(asSet(volumes), asSet(h.Volumes.List()))):
		return found{}, mismatch(advice.Run("host set %s --volume VOLUME", name),
			"host %s already exists, and may attach other volumes: %s", name, allowedVolumes(*h))
	}
	return findHolderFile(q, api.KindHost, replace)
}

// works reports whether the cluster accepts a credential. Release 0.2.0 reports no state.
func works(c api.Credential) bool {
	return c.State == api.CredentialValid || c.State == api.CredentialExpiring || c.State == ""
}

// findHolderFile completes the lookup of a user, tenant or host that exists. The file of its credential may
// have been moved to its holder, so a missing file only causes a warning, which suggests the command next.
func findHolderFile(q query, kind api.PrincipalKind, next string) (found, error) {
	f, err := findCredentialFile(kind)(q)
	if err == nil && !f.exists {
		f = found{exists: true, warning: fmt.Sprintf("%s was not written, because the %s already exists; for a new credential, run %s",
			q.args[1], kind, next)}
	}
	return f, err
}

// findCredentialFile returns the lookup for the arguments NAME FILE. It fails if FILE exists, but does
// not contain a working credential of NAME in this cluster.
func findCredentialFile(kind api.PrincipalKind) lookup {
	return func(q query) (found, error) {
		name, path := q.args[0], q.args[1]
		if entries, err := os.ReadDir(path); errors.Is(err, fs.ErrNotExist) || err == nil && len(entries) == 0 {
			return found{}, nil
		}
		const next = "choose another path, or move this one away"
		files, err := loadCredential(kind, path)
		if errors.Is(err, fs.ErrPermission) {
			return found{}, err
		} else if err != nil {
			return found{}, mismatch(next, "%s already exists, but has no credential of %s %s: %v", path, kind, name, err)
		}
		id := access.CredentialID(string(kind), name, pki.KeyID(files.Leaf().RawSubjectPublicKeyInfo))
		c, err := findCredential(q, kind, id)
		switch {
		case err != nil:
			return found{}, err
		case c == nil:
			return found{}, mismatch(next, "%s already exists, but this cluster does not know it as a credential of %s %s", path, kind, name)
		case !works(*c):
			return found{}, mismatch(next, "%s already exists, but its credential is %s", path, c.State)
		}
		return found{exists: true}, nil
	}
}

func loadCredential(kind api.PrincipalKind, path string) (*pki.Files, error) {
	if kind == api.KindUser {
		return pki.LoadFiles(path)
	}
	t, err := token.Read(path)
	if err != nil {
		return nil, err
	}
	return pki.TokenFiles([]byte(t.Cert), []byte(t.Key), []byte(t.CAs))
}

// findCredential returns the credential with an ID, or nil. It finds that of a host in the list of hosts,
// which needs fewer rights.
func findCredential(q query, kind api.PrincipalKind, id string) (*api.Credential, error) {
	if kind != api.KindHost {
		return search(q, api.RouteListCredentials, func(c api.Credential) bool { return strings.EqualFold(c.ID, id) })
	}
	h, err := search(q, api.RouteListHosts, func(h api.Host) bool { return h.Credential.ID == id })
	if h == nil {
		return nil, err
	}
	return &h.Credential, nil
}

func findUnrevokedCredential(q query) (found, error) {
	if !credentialID.MatchString(q.args[0]) {
		return found{}, usagef("clusteradm credential list",
			"credential revoke: invalid ID %.80q: must be 16 hexadecimal digits", q.args[0])
	}
	c, err := findCredential(q, "", q.args[0])
	return found{exists: c != nil && c.State != api.CredentialRevoked}, err
}

func findUnrevokedHostToken(q query) (found, error) {
	h, err := q.findHost(q.ctx, q.args[0])
	return found{exists: h.Credential.State != api.CredentialRevoked}, err
}

func findWebUser(q query) (found, error) {
	return existence(search(q, api.RouteListWebUsers, func(u api.WebUser) bool { return u.Name == q.args[0] }))
}

func findWebName(q query) (found, error) {
	s, err := get(q.ctx, q.app, api.RouteGetWebStatus)
	if err == nil && s.Stale {
		err = errStale()
	}
	return found{exists: slices.ContainsFunc(s.Names, func(n api.WebName) bool {
		// An addition sets the node of the name, even to none.
		return strings.EqualFold(n.Name, strings.TrimSuffix(q.args[0], ".")) && (n.Node == q.text("node") || q.cmd.Name() != "add")
	})}, err
}
