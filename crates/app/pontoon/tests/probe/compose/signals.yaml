# Stop signals and grace periods. The image `quit:1` has `STOPSIGNAL SIGQUIT`.
x-base: &base {file: base.yaml, service: base}
services:
  default:
    extends: *base
    environment: {NAME: default}
  service:
    extends: *base
    environment: {NAME: service}
    stop_signal: SIGUSR1
  image:
    extends: *base
    environment: {NAME: image}
    image: quit:1
  both:
    extends: *base
    environment: {NAME: both}
    image: quit:1
    stop_signal: SIGUSR1
  stubborn:
    extends: *base
    environment: {NAME: stubborn, ON_STOP: ':'}
    stop_grace_period: 9s
  slow:
    extends: *base
    environment: {NAME: slow, ON_STOP: sleep 11; note finished; exit}
