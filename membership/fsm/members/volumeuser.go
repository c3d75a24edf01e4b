package members

// volumeUser is a connected state machine whose services use volumes.
type volumeUser interface {
	ServiceOfVolume(names ...string) string
}

// ServiceOfVolume returns a service that uses a volume with one of the given names, or "". It lets
// the storage machine query the service machine, which it does not import.
func (m *Machine) ServiceOfVolume(names ...string) string {
	for _, neighbor := range m.others.users {
		if u, ok := neighbor.(volumeUser); ok {
			return u.ServiceOfVolume(names...)
		}
	}
	return ""
}
