package api

import "time"

// PathHosts is the path of the hosts outside the cluster that may attach disks.
const PathHosts = "/v1/hosts"

func init() {
	serve(
		Route{"GET", PathHosts, ForReadersAndTenants, nil, List[Host]{}, ""},
		Route{"POST", PathHosts, ForAdmins, HostCreate{}, HostToken{}, "revokes the host's previous token"},
		Route{"DELETE", PathHosts + "/{name}", ForAdminsAndTenants, nil, Done{}, ""},
	)
}

// Host is a machine outside of the cluster that may attach disks, and do nothing else.
type Host struct {
	Name    string `json:"name" yaml:"name"`
	Created uint64 `json:"created" yaml:"created"` // log index
}

// HostCreate lets a host attach disks.
type HostCreate struct {
	Name string `json:"name"`
	CSR  string `json:"csr"` // PEM; the key stays with who asks
}

// HostToken is what such a host is told: where the cluster is, and its certificate.
type HostToken struct {
	APIVersion string    `json:"apiVersion" yaml:"apiVersion"`
	Name       string    `json:"name" yaml:"name"`
	Ends       time.Time `json:"ends" yaml:"ends"`
	Addresses  []string  `json:"addresses" yaml:"addresses"` // HOST:PORT of the nodes' API
	Cert       string    `json:"cert" yaml:"cert"`           // PEM, as what follows
	Key        string    `json:"key,omitempty" yaml:"key,omitempty"`
	CAs        string    `json:"cas" yaml:"cas"`
}
