services:
  included:
    image: second:${PASSED}
