package shares

import (
	"crypto/rand"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// freshID returns nasconf.Share.FreshID for a new share that must not serve old files. It returns an
// error if the share's server already knows of such files.
func freshID(st *service.State, share nasconf.Share, servers statuses) (string, error) {
	server, reported := servers[share.Service]
	switch x := st.Services[share.Service]; {
	case server.Files != nil && slices.Contains(server.Files.Unserved, share.Name):
		return "", api.Errorf(api.CodeExists, "check --allow and add --reuse-files to serve those files, or choose another name",
			"the volume of service %s has the files of an earlier share %s", share.Service, share.Name)
	case reported && server.Files == nil:
		return "", nil // a file server of release 0.3.0 would not record the ID, so its successor would refuse the share
	case x != nil && isSilent(servers, x): // the server may be of either release
		return "", api.Errorf(api.CodeTimeout, "repeat the command",
			"%s has not reported whether the volume of service %s has the files of an earlier share %s", x.Owner.Node, x.Name, share.Name)
	}
	return rand.Text(), nil
}

// checkGroups returns an error if the hidden groups of a share could not enforce its grants. newServer
// describes the share's service if that does not exist yet.
func checkGroups(st *service.State, share nasconf.Share, newServer *api.ShareServer) error {
	if _, exists := st.Sharing.Shares[share.Name]; !exists && st.Sharing.SameGroups(share) != "" {
		return api.Errorf(api.CodeRefused, "choose another name", "share %s would get the hidden groups of share %s, "+
			"because their IDs are derived from the name", share.Name, st.Sharing.SameGroups(share))
	}
	clientGroups := newServer != nil && newServer.ClientGroups
	if x := st.Services[share.Service]; x != nil {
		n, _ := resource.NASOf(&x.Spec)
		clientGroups = n.ClientGroups
	}
	alone := nasconf.Catalog{Shares: map[string]nasconf.Share{share.Name: share}}
	if err := alone.CheckClientGroups(share.Service); clientGroups && err != nil {
		return api.Errorf(api.CodeUsage, "omit --allow, or use a service without client_groups", "%v", err)
	}
	return nil
}

// describeFiles adds how the real access to a share differs from its settings.
func describeFiles(out *api.Share, st *service.State, s nasconf.Share, server nashost.Status) {
	const topOnly = "over NFS, the allow list guards only the top directory"
	restricted := len(s.Allow) > 0 && len(s.NFS) > 0
	switch {
	case !st.Sharing.WholeTree && restricted:
		out.Notices = []string{topOnly + " until you run " + advice.Run("upgrade run")}
	case !st.Sharing.WholeTree, server.Version < st.Sharing.Version:
	case server.Files != nil:
		out.Pending, out.Notices = server.Files.Pending[s.Name], server.Files.Notices[s.Name]
	case restricted || s.HasFormat4Settings():
		out.Notices = []string{"a file server from before the upgrade serves the share, so the newer settings are ignored and " + topOnly +
			"; run " + advice.Run("service restart %s", s.Service)}
	}
}
