package api

// VolumeSettings holds the settings of a volume that can change. In a request, a missing field keeps its
// value, and the zero value restores the default. A response omits the fields that have their default.
type VolumeSettings struct {
	// Limits replaces all I/O limits.
	Limits *VolumeLimits `json:"limits,omitempty" yaml:"limits,omitempty"`
	// WriteThrough makes every write durable before it is acknowledged.
	WriteThrough *bool `json:"write_through,omitempty" yaml:"write_through,omitempty"`
	// MinInSync makes writes wait while fewer than this many replicas are in sync.
	MinInSync *int `json:"min_in_sync,omitempty" yaml:"min_in_sync,omitempty"`
}
