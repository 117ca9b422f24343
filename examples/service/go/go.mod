module box-office

go 1.27

require ticketing v0.0.0

require github.com/BurntSushi/toml v1.6.0 // indirect

replace ticketing => ../../../clients/go
