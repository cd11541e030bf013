services:
  included:
    image: first
    user: app
    env_file: own.env
    environment: [PASSED]
