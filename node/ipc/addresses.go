package ipc

// AddressesFeature is the name of the storage worker's AddressesReport.
const AddressesFeature = "addresses"

// AddressesReport is sent while hosts use a floating portal for targets that are not bound to it.
type AddressesReport struct {
	// Unbound lists the targets that have such a session, sorted, by IP address.
	Unbound map[string][]string `json:"unbound"`
}
