services:
  included:
    image: example/app:${TAG:-none}
    env_file: .env
    environment: [A=base, B=base]
