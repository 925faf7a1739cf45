// The package as CommonJS loads it.

export import flota = require('flota');
export import testing = require('flota/testing');
