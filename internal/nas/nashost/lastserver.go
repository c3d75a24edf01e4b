package nashost

import "net/netip"

// MaxLastClients limits LastServer.Clients.
const MaxLastClients = 1024

// LastServer describes the file server that last had an address. The cluster state keeps it, because a
// rollback reverts everything on the volume. The zero value means that the cluster knows no such server.
type LastServer struct {
	// Generation is the server's nasconf.Config.Generation.
	Generation string `json:"generation"`
	// Complete reports whether Clients is known. It is false while smbd runs, and after a crash.
	Complete bool `json:"complete,omitempty"`
	// Clients lists the SMB clients that may still have files open.
	Clients []netip.Addr `json:"clients,omitempty"`
}

// ReadOnly describes the SMB clients that may not write, because the data has gone back in time while
// they may have had files open.
type ReadOnly struct {
	// All is set if those clients are unknown.
	All     bool         `json:"all,omitempty"`
	Clients []netip.Addr `json:"clients,omitempty"`
	// Token is the value of Settings.AcceptRestore that lifts the restriction.
	Token string `json:"token"`
}
